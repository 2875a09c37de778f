"""Parses and formats text that several layers share: durations, times, sizes, configuration values, YAML and warnings.

Each module has one format; start with `durations.py`.
"""
