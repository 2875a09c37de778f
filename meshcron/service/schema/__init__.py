"""Validates requests, and converts between JSON and values.

Start with `forms.py` for input and `views.py` for output.
"""
