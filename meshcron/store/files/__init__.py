"""The data directory and the files beside the database: `hard_state`, the page checksums and SQLite's write-ahead log.

Start with `directory.py`.
"""
