"""Starts and supervises job processes, stores their output, and finds them again after an agent restart.

Start with `processes.py`.
"""
