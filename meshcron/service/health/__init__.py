"""The status of each job, which the API, the pages, the command line, the metrics and the summary all show.

Start with `status.py`.
"""
