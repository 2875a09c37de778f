"""The commands `export`, `apply`, `edit` and `changes`, and the sources of imports. Start with `apply.py`."""
