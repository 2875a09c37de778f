"""Commands for jobs as files: `export`, `apply`, `edit` and `import`. Start with `apply.py`."""
