"""The fork server, which sends the requests of frequent http jobs without a start of Python for each.

Start reading at offer.py. client.py runs in the agent, server.py in the server, and sender.py in its forks. The last
two and lifeline.py may import only the standard library and http_request.py.
"""
