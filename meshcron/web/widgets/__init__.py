"""The HTML and SVG fragments that pages share: charts, form fields, links and formatters. Start with `markup.py`."""
