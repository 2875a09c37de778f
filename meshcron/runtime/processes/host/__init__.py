"""Access to the machine that runs the jobs: process table, memory, disk, mounts, boots, limits and system calls.

The modules are small and separate; start with `table.py`.
"""
