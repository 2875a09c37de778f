"""Applies the entries about standalone jobs: which machines hold them, and what those machines report.

Start with ../../standalone/DESIGN.md.
"""
