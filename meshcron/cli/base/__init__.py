"""What the commands share: the HTTP client, common options, input, output and exit codes.

Start with `client.py` and `options.py`.
"""
