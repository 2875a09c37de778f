"""Defers a slow import that a library makes and most commands do not need."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any


@contextmanager
def deferred(name: str) -> Iterator[None]:
    """Within the block, `import name` returns a proxy that imports the module when one of its attributes is read.

    Imports after the block get the real module. `importlib.util.LazyLoader` does not help here, because a second
    `import` statement already loads the module.
    """

    def uninstall() -> None:
        if sys.modules.get(name) is proxy:
            del sys.modules[name]

    class Proxy(ModuleType):
        def __getattr__(self, attribute: str) -> Any:
            uninstall()
            return getattr(importlib.import_module(name), attribute)

    proxy = Proxy(name)
    sys.modules.setdefault(name, proxy)
    try:
        yield
    finally:
        uninstall()
