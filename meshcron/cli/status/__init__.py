"""How commands show the status of jobs, which the agent decides.

`state.py` describes one job, and `answer.py` all of them.
"""
