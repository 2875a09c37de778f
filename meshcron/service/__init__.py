"""The application layer, without Tornado: what the API and the web pages can read and request.

Start with `service.py`.
"""
