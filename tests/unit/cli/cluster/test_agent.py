"""How `up` and `recover` pass their options to the daemon, which is replaced by a fake."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from meshcron.config import KEYS, Config
from meshcron.errors import DamagedStore, StartRefused


class FakeDaemon(ModuleType):
    """Replaces daemon/main.py and daemon/offline.py. It records the configuration, and returns or raises `outcome`."""

    def __init__(self) -> None:
        super().__init__("meshcron.daemon.main")
        self.configs: list[Config] = []
        self.outcome: int | Exception = 0
        self.reread: Callable[[], Config]

    def run(self, config: Config, reread: Callable[[], Config]) -> int:
        self.configs.append(config)
        self.reread = reread
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome

    def recover(self, config: Config, *_: object, **__: object) -> str:
        self.configs.append(config)
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return "generation 1"

    def salvage(self, config: Config) -> str:
        self.configs.append(config)
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return "12 entries kept, 3 set aside"


@pytest.fixture
def main(monkeypatch: pytest.MonkeyPatch) -> FakeDaemon:
    fake = FakeDaemon()
    monkeypatch.setattr("meshcron.cli.cluster.agent.run", fake.run)
    monkeypatch.setattr("meshcron.cli.cluster.agent.offline", fake)
    for variable in ("MESHCRON_URL", "MESHCRON_TOKEN"):
        monkeypatch.delenv(variable, raising=False)
    return fake


def test_up_has_a_flag_for_every_config_key(cli: Any) -> None:
    text = cli("up", "--help").stdout
    assert [key.flag for key in KEYS.values() if key.flag not in text] == []


def test_the_help_of_up_is_one_screen_on_a_terminal_and_one_list_in_a_pipe(terminal: Any, cli: Any) -> None:
    lines = terminal("up", "--help").splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert lines[lines.index("Common options:") + 1].startswith("  --http ")
    assert lines[-1] == "For all options: meshcron up --help-all"
    piped = cli("up", "--help").stdout
    assert terminal("up", "--help-all") == piped
    assert ("Examples:" in piped, "MESHCRON_GATE_PORT" in piped) == (False, True)


def test_flags_of_the_up_command_reach_the_agent_configuration(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    """The cases are string, number, repeated and boolean flags."""
    result = cli(
        *("up", "--name", "n1", "--data-dir", str(tmp_path), "--gate-port", "0", "--tag", "role=web", "--tag", "a=b"),
        *("--join", "10.0.0.1", "--join", "h.example:99", "--no-mdns", "--http", "127.0.0.1:0", "--horizon", "2s"),
    )
    assert (result.exit_code, result.stderr) == (0, "")
    (config,) = main.configs
    assert (config.name, config.data_dir, config.gate_port) == ("n1", tmp_path, 0)
    assert config.tag == {"role": "web", "a": "b"}
    assert [str(each) for each in config.join] == ["10.0.0.1:8946", "h.example:99"]
    assert config.no_mdns is True
    assert config.trust_lan is False
    assert config.horizon_us == 2_000_000


def test_agent_is_an_alias_of_up(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    assert cli("agent", "--data-dir", str(tmp_path)).exit_code == 0
    assert len(main.configs) == 1


def test_up_prefers_flags_to_variables_and_variables_to_the_file(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    file = tmp_path / "m.toml"
    file.write_text("slots = 1\npriority = 1\nexpect = 1\n", encoding="utf-8")
    env = {"MESHCRON_SLOTS": "2", "MESHCRON_PRIORITY": "2", "MESHCRON_CONFIG": str(file)}
    assert cli("up", "--slots", "3", env=env).exit_code == 0
    (config,) = main.configs
    assert (config.slots, config.priority, config.expect) == (3, 2, 1)


def test_command_line_flags_still_override_the_config_file_after_a_reload(
    cli: Any, main: FakeDaemon, tmp_path: Path
) -> None:
    """An agent is started with `--slots 3`. Its config file then gets a new tag and `slots = 2`. A reload picks up the
    tag, but keeps three slots."""
    file = tmp_path / "m.toml"
    file.write_text('tag = ["role=web"]\nslots = 1\n', encoding="utf-8")
    assert cli("up", "--slots", "3", "--config", str(file)).exit_code == 0
    file.write_text('tag = ["role=db"]\nslots = 2\n', encoding="utf-8")
    config = main.reread()
    assert (config.tag, config.slots) == ({"role": "db"}, 3)
    file.write_text("tag = 5 5\n", encoding="utf-8")
    with pytest.raises(StartRefused, match="not TOML"):
        main.reread()


@pytest.mark.parametrize(
    ("args", "env", "expected_text"),
    [
        (["--gate-port", "x"], {}, "--gate-port"),
        (["--auth", "off", "--http", "0.0.0.0:80"], {}, "auth"),
        ([], {"MESHCRON_GATE_PROT": "1"}, "MESHCRON_GATE_PORT"),
        (["--config", "/does/not/exist.toml"], {}, "/does/not/exist.toml"),
    ],
)
def test_invalid_configuration_is_reported_in_one_line(
    cli: Any, main: FakeDaemon, args: list[str], env: Any, expected_text: str
) -> None:
    """No agent starts after an invalid value, conflicting values, a misspelled variable or a missing file."""
    result = cli("up", *args, env=env)
    assert result.exit_code in {1, 2}
    assert expected_text in result.stderr
    assert result.stderr.count("\n") == 1
    assert main.configs == []


@pytest.mark.parametrize(("outcome", "code"), [(0, 0), (1, 1), (StartRefused("port 8946 is taken; choose another"), 1)])
def test_up_exits_with_the_exit_code_of_the_agent(cli: Any, main: FakeDaemon, outcome: Any, code: int) -> None:
    """If the agent refuses to start, `up` prints the reason and the remedy in one line."""
    main.outcome = outcome
    result = cli("up")
    assert result.exit_code == code
    expected = f"meshcron: {outcome}\n" if isinstance(outcome, Exception) else ""
    assert result.stderr == expected


def test_recover_takes_the_agent_options_and_prints_its_report(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    """`recover` accepts the key file and the discovery options of `up`."""
    flags = ("--key-file", str(tmp_path / "key"), "--join", "10.0.0.1", "--no-mdns")
    result = cli("recover", "--data-dir", str(tmp_path), *flags)
    assert (result.exit_code, result.stdout) == (0, "generation 1\n")
    [config] = main.configs
    assert ([one.host for one in config.join], config.no_mdns, config.data_dir) == (["10.0.0.1"], True, tmp_path)


def test_a_refused_recovery_exits_with_code_1(cli: Any, main: FakeDaemon) -> None:
    """If the cluster still has a leader, `recover` prints one line that says what to do instead."""
    main.outcome = StartRefused("nothing was changed: two leads; start this agent")
    result = cli("recover")
    assert (result.exit_code, result.stderr) == (1, "meshcron: nothing was changed: two leads; start this agent\n")


def test_salvage_prints_its_report(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    """`recover --salvage` prints how many log entries were kept and how many were set aside."""
    result = cli("recover", "--salvage", "--data-dir", str(tmp_path))
    assert (result.exit_code, result.stdout) == (0, "12 entries kept, 3 set aside\n")
    assert main.configs[0].data_dir == tmp_path


def test_recover_and_salvage_print_their_report_as_json(cli: Any, main: FakeDaemon, tmp_path: Path) -> None:
    """With `--json`, the report is a list of the lines that would otherwise be printed."""
    for flag, line in {"--salvage": "12 entries kept, 3 set aside", "--no-mdns": "generation 1"}.items():
        result = cli("recover", flag, "--data-dir", str(tmp_path), "--json")
        assert json.loads(result.stdout) == {"report": [line]}


def test_a_refused_salvage_exits_with_code_1(cli: Any, main: FakeDaemon) -> None:
    """If an agent still uses the data directory, `recover --salvage` prints one line that says so."""
    main.outcome = DamagedStore("an agent runs on this data directory; stop it first")
    result = cli("recover", "--salvage")
    assert result.exit_code == 1
    assert result.stderr == "meshcron: an agent runs on this data directory; stop it first\n"


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (("--to", "etcd"), '--to etcd needs the setting "ledger"'),
        (("--without-etcd",), "--without-etcd needs --to embedded"),
        (("--salvage", "--to", "embedded"), "--salvage only repairs the database"),
    ],
)
def test_recover_rejects_contradictory_options(
    cli: Any, main: FakeDaemon, arguments: tuple[str, ...], why: str
) -> None:
    result = cli("recover", *arguments)
    assert (result.exit_code, why in result.stderr, main.configs) == (2, True, [])
