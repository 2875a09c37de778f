"""The agent as a process: builds the components of all other packages, connects them, and runs them.

Start reading at `run` in main.py. The commands that work on a stopped agent are in offline.py.
"""
