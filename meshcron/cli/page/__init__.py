"""The command `ui`, in ui.py. sharing.py opens and closes the port of `ui --share`."""
