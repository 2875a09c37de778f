"""Runs a job in a container through `docker exec` or `podman exec`, and stops it there. Start with `program.py`."""
