"""An agent that prints each string that Python code interns: `python -m tests.logged_interning up ...`."""

import sys

from meshcron.cli import main

intern = sys.intern


def logged_intern(text):
    sys.stderr.write(f"interned: {text}\n")
    return intern(text)


if __name__ == "__main__":
    sys.intern = logged_intern
    main()
