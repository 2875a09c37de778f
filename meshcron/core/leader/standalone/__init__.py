"""The leader's part in standalone jobs: it sends their definitions, and records what their machines report.

Start with ../../standalone/DESIGN.md.
"""
