"""`meshcron config` on files. tests/integration/agent/test_configure.py has the cases with a running agent."""

from __future__ import annotations

import json
import os
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from meshcron import config, config_loader
from meshcron.cli.cluster import shipped
from meshcron.cli.machine import config_file, running_config
from meshcron.cli.root import root
from tests.certificates import certificate
from tests.manual import config_reference


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The default file, which does not exist yet."""
    monkeypatch.setattr(config, "DEFAULT_FILE", tmp_path / "etc" / "meshcron.toml")
    monkeypatch.setenv("MESHCRON_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.delenv("MESHCRON_CONFIG", raising=False)
    monkeypatch.chdir(tmp_path)
    return config.DEFAULT_FILE


def run(*args: str) -> Result:
    return CliRunner().invoke(root, ["config", *args])


def write(file: Path, text: str) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(text.encode())
    return file


def test_the_first_config_set_creates_a_world_readable_file(file: Path) -> None:
    """The file is readable by all users even under a strict umask. The output does not claim that an agent uses the
    value."""
    before = os.umask(0o077)
    try:
        result = run("set", "slots", "8")
    finally:
        os.umask(before)
    assert (result.exit_code, file.read_text()) == (0, "slots = 8\n")
    assert "slots = 8. No running agent was found." in result.stdout
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o644, 0o755)
    assert run("get", "slots").stdout == "8\n"


@pytest.mark.parametrize(
    ("before", "args", "after"),
    [
        ("# a\nslots = 1  # b\n# c\n", "set slots 8", "# a\nslots = 8  # b\n# c\n"),
        ("\ufeff# ä\r\nslots = 1\r\n", "set no-mdns yes", "# ä\r\nslots = 1\r\nno_mdns = true\r\n"),
        ("slots = 1", "set horizon=5s", 'slots = 1\nhorizon = "5s"\n'),
        ('[tag]\na = "1" # b\nc = "2"\n# d\n', "set tag a=1,e=3", '[tag]\na = "1" # b\n# d\ne = "3"\n'),
        ('[tag]\na = "1"\n# d\n', "unset tag", "[tag]\n# d\n"),
        ('[tag]\na = "1"\n', "set slots 2", 'slots = 2\n\n[tag]\na = "1"\n'),
        ('join = [\n  "a", # b\n  "c",\n]\n', "set join a d", 'join = [\n  "a", # b\n  "d",\n]\n'),
        ("slots = 1\n# b\n", "unset slots", "# b\n"),
        ("# a\nslots = 1 # b\n", "unset slots", "# a\nslots = 64 # b\n"),
        ('# a\r\nname = "x"\r\n', "unset name", '# a\r\nname = ""\r\n'),
        ("slots = 0\n", "set slots 1", "slots = 1\n"),
        ("slots = true\n", "set slots 1", "slots = 1\n"),
        ("slotz = 1\nslots = 2\n", "unset slotz", "slots = 2\n"),
    ],
)
def test_config_set_and_unset_change_only_the_named_key(file: Path, before: str, args: str, after: str) -> None:
    """Comments and line endings are preserved. A file with an invalid value or key can be repaired."""
    write(file, before)
    result = run(*args.split())
    assert (result.exit_code, file.read_bytes().decode()) == (0, after), result.output


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (["set", "slots", "0"], "out of range"),
        (["set", "slots", "1", "2"], "takes one value"),
        (["set", "slots"], "the value is missing"),
        (["set", "slots", ""], "config unset slots"),
        (["set", "tag", ""], "config unset tag"),
        (["set", "join=,"], "config unset join"),
        (["set", "slot", "1"], "did you mean slots?"),
        (["unset", "slot"], "did you mean slots?"),
        (["get", "slot"], "did you mean slots?"),
        (["set", "slots=2", "gate_port=8947"], "nothing was changed: mesh_port"),
        (["set", "tls_cert", "a.pem"], "TLS needs both"),
        (["set", "tag", "meshcron.host=a"], "choose another key"),
        (["set", "name", "a\nslots = 3"], "control character"),
        (["set", "adopt_data_dir", "true"], "cannot be set in a file"),
        (["set", "job_timezone", "Europe/Berln"], "Europe/Berln"),
    ],
)
def test_an_invalid_value_leaves_the_config_file_unchanged(file: Path, args: list[str], message: str) -> None:
    """The command exits with code 2, and the error names the cause."""
    write(file, "slots = 1\n")
    result = run(*args)
    assert (result.exit_code, file.read_text(), list(file.parent.iterdir())) == (2, "slots = 1\n", [file])
    assert message in result.stderr


@pytest.mark.parametrize(("data", "cause"), [(b"slots = ", "not TOML"), (b"\n# K\xf6ln", "not UTF-8 in line 2")])
def test_an_unparsable_config_file_is_not_overwritten(file: Path, data: bytes, cause: str) -> None:
    write(file, "").write_bytes(data)
    result = run("set", "slots", "2")
    assert (result.exit_code != 0, cause in result.stderr, file.read_bytes()) == (True, True, data)


def test_config_set_edits_the_file_that_takes_precedence(file: Path) -> None:
    """If a conf.d file sets the key, a change to the main file would have no effect. `unset` removes the key from all
    files."""
    write(file, "slots = 1\n")
    later = write(file.parent / "conf.d" / "a.toml", "slots = 2\n")
    run("set", "slots", "3")
    assert (file.read_text(), later.read_text()) == ("slots = 1\n", "slots = 3\n")
    assert ["slots", "3", str(later)] in [line.split() for line in run("list").stdout.splitlines()]
    run("unset", "slots")
    row = {"key": "slots", "value": 64, "source": "default", "state": "not_running", "in_use": None}
    assert json.loads(run("get", "slots", "--json").stdout) == row


def test_config_set_preserves_the_symlink_owner_and_mode(file: Path, tmp_path: Path) -> None:
    """If the config file is a symbolic link, its target is edited and keeps its owner and mode."""
    real = write(tmp_path / "real.toml", "slots = 1\n")
    owner = (1234, 5678) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(real, *owner)
    real.chmod(0o640)
    file.parent.mkdir()
    file.symlink_to(real)
    run("set", "slots", "2")
    after = real.stat()
    assert (file.is_symlink(), real.read_text()) == (True, "slots = 2\n")
    assert ((after.st_uid, after.st_gid), after.st_mode & 0o777) == (owner, 0o640)


def test_config_set_stores_paths_as_absolute(file: Path, tmp_path: Path) -> None:
    """A path that does not exist causes a warning, because the next start would fail."""
    certificate(tmp_path)[0].rename("a.pem")
    result = run("set", "tls_cert=a.pem", "tls_key=b.pem")
    assert file.read_text() == f'tls_cert = "{tmp_path}/a.pem"\ntls_key = "{tmp_path}/b.pem"\n'
    assert result.stderr == f"warning: {tmp_path}/b.pem is not a file. Create it before you restart the agent\n"


def test_config_set_warns_of_a_key_that_does_not_match_the_certificate(file: Path, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    (chain, key), (_, other_key) = certificate(tmp_path), certificate(tmp_path / "other")
    assert run("set", f"tls_cert={chain}", f"tls_key={key}").stderr == ""

    result = run("set", "tls_key", str(other_key))
    assert (result.exit_code, str(other_key) in file.read_text()) == (0, True)
    assert result.stderr == (
        f"warning: the next start will fail: tls_cert {chain}: cannot be used: {other_key} is the key of another "
        "certificate; use the key that was created with this one\n"
    )
    assert run("unset", "tls_cert", "tls_key").stderr == ""


def test_simultaneous_changes_are_all_kept(file: Path) -> None:
    """Each command rewrites the whole config file, so concurrent commands must not overwrite each other's changes."""
    changes: list[dict[str, Any]] = [{name: 7} for name in ("slots", "priority", "expect", "gate_port")]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(config_file.change, changes))
    assert sorted(file.read_text().splitlines()) == ["expect = 7", "gate_port = 7", "priority = 7", "slots = 7"]


@pytest.mark.parametrize("start", [shipped.configuration(), 'tag.a = "1"\n# b\n', 'tag = {a = "1"} # b\n'], ids=len)
def test_arbitrary_tags_survive_a_round_trip_through_the_config_file(file: Path, start: str) -> None:
    """Quotes, backslashes and non-ASCII characters are preserved, and so is every comment in the file."""
    write(file, start)
    rng = random.Random(1)
    for _ in range(5):
        tags = {"k" + "".join(rng.choices("ab.\"'\\#[ü", k=3)): "".join(rng.choices("a=\"'\\#]日", k=4)) for _ in "12"}
        config_file.change({"tag": [f"{name}={value}" for name, value in tags.items()]})
        assert config_loader.load({}, {}, [file]).tag == tags
    assert all(line[line.index("#") :] in file.read_text() for line in start.splitlines() if "#" in line)


def test_a_stale_process_id_is_not_mistaken_for_the_running_agent(tmp_path: Path) -> None:
    """After a crash, another program may have the agent's process ID, and must not receive SIGHUP."""
    report = {"file": "a.toml", "settings": {}, "reloads": 0, "error": ""}
    write(tmp_path / "agent.json", json.dumps({"pid": os.getpid(), "config": report}))
    assert running_config.find(tmp_path) is None
    with (tmp_path / "lock").open("w"):
        assert running_config.find(tmp_path) == running_config.Running(tmp_path, os.getpid(), Path("a.toml"), {}, 0, "")


def test_the_configuration_reference_page_is_up_to_date() -> None:
    """Run `scripts/manual` after changing the configuration keys."""
    assert config_reference.PAGE.read_text(encoding="utf-8") == config_reference.page()


@pytest.mark.parametrize(("before", "after"), [("never", "auto"), ("auto", "never"), ("auto", "auto")])
def test_config_set_warns_that_a_worker_cannot_be_promoted(
    file: Path, monkeypatch: pytest.MonkeyPatch, before: str, after: str
) -> None:
    """A running worker stays a worker even after a restart, so setting `voter` on it causes a warning."""
    agent = running_config.Running(file.parent, 0, file, {"voter": config.Setting(f"{file}: voter", before)}, 0, "")
    monkeypatch.setattr(running_config, "find", lambda _: agent)
    result = run("set", "voter", after)
    assert (result.exit_code, "a worker stays a worker" in result.stderr) == (0, before == "never")
    assert ("can vote again only if" in result.stderr) == (after == "never")


def test_config_set_names_the_steps_that_move_the_data_directory(file: Path, tmp_path: Path) -> None:
    steps = f"run `touch {tmp_path}/ssd/adopt`, then `systemctl restart meshcron`"
    assert f"To keep it, stop the agent, copy the directory, {steps}" in run("set", "data_dir", "ssd").stderr
    file.unlink()
    write(tmp_path / "ssd" / "node.json", "")
    assert f"if you have copied or moved the data to {tmp_path}/ssd, {steps}" in run("set", "data_dir", "ssd").stderr
