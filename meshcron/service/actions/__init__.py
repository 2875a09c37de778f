"""The changes to jobs and runs that the API and the web pages share; start with `jobs.py`.

Each takes the service, the caller, validated values and a `key` that identifies a repeated request ("" = none), which
gets the result of the first one; the route checks the caller's role, and an action checks only what depends on its
arguments.
"""
