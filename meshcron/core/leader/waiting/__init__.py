"""The leader's decisions about the runs that wait. core/catalog/waiting/ applies them."""
