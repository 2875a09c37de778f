"""The web UI, rendered on the server from `meshcron.service`, without a build step.

Start with DESIGN.md, then `routes.py`.
"""
