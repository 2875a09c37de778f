"""The Docker and Podman containers of this machine, and the jobs that run in them.

Start with `engine.py`.
"""
