"""The sender: one process that sends the requests of http jobs, each in a thread.

client.py, submit.py and record.py run in the agent. program.py, request.py and searches.py run in the sender, and may
import only the standard library and the files in `client.SOURCES`.
"""
