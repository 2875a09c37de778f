"""Reloads the configuration on SIGHUP while the agent runs."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping

import structlog

from meshcron.config import DEFAULT_FILE, KEYS, RELOADED, Config
from meshcron.errors import Diagnostic, MeshcronError
from meshcron.runtime.absent_addresses import absent_addresses

ConfigCallback = Callable[[Config], None]
"""Applies `tag` and `run_as`."""

ShareCallback = Callable[[Config], Mapping[str, str]]
"""Opens, changes or closes the listener `share_http`, and describes it. Raises MeshcronError if it is closed instead.
`error` in the description is the reason why it has kept its previous certificate."""

log = structlog.get_logger("meshcron")


class Reload:
    """Holds the current configuration and reloads it."""

    def __init__(
        self, config: Config, reread: Callable[[], Config], reloaded: Callable[[], None] = lambda: None
    ) -> None:
        """`reread` loads the configuration again. `reloaded` is called whenever the outcome of a reload changes."""
        self._reloaded = reloaded
        self._reloads = 0
        self._error = ""
        self._config = config
        self._reread = reread
        self._on_config: ConfigCallback | None = None
        self._waiting = False
        self._on_share: ShareCallback = lambda _: {}
        self._share: Mapping[str, str] = {}
        self._share_error = ""

    @property
    def config(self) -> Config:
        """The configuration of the start, with the reloaded keys."""
        return self._config

    def start_sharing(self, on_share: ShareCallback) -> None:
        """Call `on_share` now, and after each reload. Its failure is only logged, because jobs do not depend on it."""
        self._on_share = on_share
        self._apply_share()

    def start(self, on_config: ConfigCallback) -> None:
        """Enable reloading, and handle any SIGHUP that arrived earlier. `on_config` is called at each reload."""
        self._on_config = on_config
        if self._waiting:
            self.hang_up()

    def report(self) -> dict[str, object]:
        """Describe the configuration in use, for `meshcron config` (cli/machine/running_config.py)."""
        absent = {key: str(warning) for key, warning in absent_addresses(self._config).items()}
        return {
            "file": str(self._config.config or DEFAULT_FILE),
            "settings": dict(self._config.settings),
            "reloads": self._reloads,
            "error": self._error,
            **({"share": self._share} if self._share else {}),
            **({"absent": absent} if absent else {}),
        }

    def warnings(self) -> dict[str, Diagnostic]:
        """Why a listener is not as configured, by configuration key."""
        failed = {"share_http": Diagnostic(f"{self._share_state()}: {self._share_error}")} if self._share_error else {}
        return absent_addresses(self._config) | failed

    def hang_up(self) -> None:
        """Handle SIGHUP by reloading the configuration. If the new one is invalid, log the error and keep the old
        one."""
        if self._on_config is None:
            self._waiting = True
            return
        self._error = self._apply(self._on_config)
        self._reloads += 1
        self._reloaded()

    def _apply(self, on_config: ConfigCallback) -> str:
        """Reload the configuration and apply the keys of RELOADED. Returns the error, or "" if there is none."""
        try:
            config = self._reread()
            applied = dataclasses.replace(self._config, **{name: getattr(config, name) for name in RELOADED})
            applied.validate()  # the file may turn auth on, but the running agent still has it off
        except MeshcronError as error:
            log.warning("the configuration is invalid; keeping the previous one", why=str(error))
            return str(error)
        on_config(applied)
        differ = (key.name for key in KEYS.values() if self._differs(config, key.attribute))
        need_a_start = [name for name in differ if name not in RELOADED]
        settings = {name: setting for name, setting in self._config.settings.items() if name not in RELOADED}
        settings |= {name: setting for name, setting in config.settings.items() if name in RELOADED}
        self._config = dataclasses.replace(applied, settings=settings)
        tags = ", ".join(f"{name}={value}" for name, value in sorted(config.tag.items()))
        more = {"need_a_restart": ", ".join(need_a_start)} if need_a_start else {}
        log.info("the configuration was reloaded", tags=tags, **more)
        return self._apply_share()

    def _apply_share(self) -> str:
        try:
            share = dict(self._on_share(self._config))
        except MeshcronError as error:
            share = {"error": str(error)}
        self._share_error = share.pop("error", "")
        self._share = share
        if self._share_error:
            log.warning(self._share_state(), why=self._share_error)
        return self._share_error

    def _share_state(self) -> str:
        return "the page keeps its previous certificate until a restart" if self._share else "the page is not shared"

    def _differs(self, config: Config, attribute: str) -> bool:
        return bool(getattr(config, attribute) != getattr(self._config, attribute))
