"""Converts calendar files into lists of days, in a child process with a time limit and a memory limit.

Start with `reader.py`.
"""
