"""Performs the core's effects, and passes it events from the disk, the network, the clocks and the processes.

Start with DESIGN.md, then `driver.py`.
"""
