"""The changes that a caller can request. The API and the web pages both call these functions.

Each takes the service, the caller and validated values. `key` identifies a repeated request, which gets the result of
the first one; "" = none. The route checks the caller's role; an action checks only what depends on its arguments.
"""
