"""Commands that change this machine's installation: `install`, `uninstall`, `service`, `join`, `restore`, `config`.

Start with `install.py`.
"""
