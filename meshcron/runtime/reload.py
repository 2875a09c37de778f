"""Reloads the configuration on SIGHUP while the agent runs."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

import structlog

from meshcron.config import KEYS, Config
from meshcron.errors import MeshcronError

RELOADED = frozenset({"tag"})
"""The keys that take effect at once. All others need a restart."""

Tell = Callable[[dict[str, str]], None]
"""The callback that receives the new tags."""

log = structlog.get_logger("meshcron")


class Reload:
    """Holds the current configuration and reloads it."""

    def __init__(self, config: Config, reread: Callable[[], Config]) -> None:
        """`reread` loads the configuration again."""
        self._config = config
        self._reread = reread
        self._tell: Tell | None = None
        self._waiting = False

    def start(self, tell: Tell) -> None:
        """Set the callback once the agent runs, and handle a SIGHUP that came earlier."""
        self._tell = tell
        if self._waiting:
            self.hang_up()

    def hang_up(self) -> None:
        """Reload the configuration. If it is invalid, log the error and keep the old one."""
        if self._tell is None:
            self._waiting = True
            return
        try:
            config = self._reread()
        except MeshcronError as error:
            log.warning("the configuration is wrong, the old one holds", why=str(error))
            return
        self._tell(dict(config.tag))
        differ = (key.name for key in KEYS.values() if self._differs(config, key.attribute))
        need_a_start = [name for name in differ if name not in RELOADED]
        self._config = dataclasses.replace(self._config, tag=config.tag)
        tags = ", ".join(f"{name}={value}" for name, value in sorted(config.tag.items()))
        more = {"need_a_restart": ", ".join(need_a_start)} if need_a_start else {}
        log.info("the configuration was read again", tags=tags, **more)

    def _differs(self, config: Config, attribute: str) -> bool:
        return bool(getattr(config, attribute) != getattr(self._config, attribute))
