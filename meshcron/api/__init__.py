"""The REST API: the HTTP server, and the handlers that translate requests into calls to `meshcron.service`.

Start with `routes.py`.
"""
