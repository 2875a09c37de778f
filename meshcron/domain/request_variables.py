"""Finds the `${NAME}` variables in the request of an HTTP job.

The program of an HTTP job imports this module, so it may use only the standard library.
"""

import re
from collections.abc import Mapping

VARIABLE = re.compile(r"\$\{(\w+)\}")


def variables_of(config: Mapping[str, str]) -> set[str]:
    """The names that a job's `executor_config` uses in its URL, headers, body and file names."""
    templates = (text for key, text in config.items() if key in {"url", "headers", "body"} or key.endswith("File"))
    return {name for template in templates for name in VARIABLE.findall(template)}
