"""The options that may precede a command. They are needed before click is imported."""

COMMON_OPTIONS = {"--url": True, "--token-file": True, "--data-dir": True, "--json": False, "--utc": False}
"""Whether each option takes a value. options.py defines them."""


def end_of_common_options(args: list[str]) -> int:
    """The index after the common options at the start of `args`. It exceeds the length if the last value is missing."""
    end = 0
    while end < len(args) and args[end].partition("=")[0] in COMMON_OPTIONS:
        end += 2 if COMMON_OPTIONS.get(args[end]) else 1
    return end
