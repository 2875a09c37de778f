"""Commands for jobs as files: `export`, `apply`, `edit`, `import` and `changes`. Start with `apply.py`."""
