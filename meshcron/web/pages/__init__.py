"""One handler module for each page of the web UI; the HTML is in `web/templates/`. Start with `overview.py`."""
