"""Commands that change this machine's installation: `install`, `uninstall`, `join`, `restore` and `config`.

Start with `install.py`.
"""
