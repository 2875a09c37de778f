"""A path means the same on the host and in the image, and `add` warns if `--pipe-to` writes outside the volumes."""

import re
from pathlib import Path

import pytest

from meshcron import systemd
from meshcron.formats.protocol import PROTOCOL
from meshcron.runtime import volume
from tests.unit.cli.conftest import Reply

ROOT = Path(__file__).parents[4]

MOUNTS = {"/": "overlay", "/dev": "tmpfs", "/dev/shm": "tmpfs", "/var/backups": "ext4", "/var/my dumps": "nfs4"}
UNKNOWN = "unless their directory is a volume"


def test_every_example_mounts_a_host_directory_at_the_same_path():
    files = {ROOT / "conf/compose.yaml", ROOT / "README.md", *ROOT.glob("docs/**/*.md")}
    mounts = {
        pair for file in files for pair in re.findall(r"[ `](/[\w./-]+):(/[\w./-]+)(?::r[ow])?[\s`]", file.read_text())
    }
    assert ("/var/backups", "/var/backups") in mounts
    assert [(host, inside) for host, inside in mounts if inside not in {host, "/bin"}] == []  # except a PATH


def test_the_image_has_no_directory_for_backups():
    """This test only reads the Dockerfile. tests/systemd/test_container.py runs the image."""
    last_stage = (ROOT / "conf/Dockerfile").read_text().rpartition("\nFROM ")[2]
    assert "RUN rm -rf /var/backups" in last_stage.splitlines()


@pytest.fixture
def warning(cli, agent, monkeypatch):
    """A function that adds a job in the image, and returns the warning about its `--pipe-to`, or ""."""
    monkeypatch.setattr(systemd, "in_image", lambda: True)
    monkeypatch.setattr(volume, "mount_types", lambda: MOUNTS)

    agent.will_respond("GET", "/v1/", *[Reply(200, {"agent": {"name": "one", "protocol": PROTOCOL}})] * 9)
    agent.will_respond("GET", "/v1/containers", Reply(200, []))

    def add(pipe_to, machine="one"):
        options = ("--on", machine, "--container", "db", "--pipe-to", pipe_to)
        result = cli("add", "dump", "@daily", *options, "--", "pg_dumpall", env={"HOME": "/root"})
        assert result.exit_code == 0, result.stderr
        return result.stderr.partition("--pipe-to writes inside the agent's container")[2]

    return add


@pytest.mark.parametrize(
    "pipe_to",
    [
        "gzip >/var/backups/db.new && mv /var/backups/db.new /var/backups/db.sql.gz",
        "/bin/cat > /var/backups/$(date +%Y)/db-$(date +%F).sql 2>/dev/null",
        "cd /var/backups && gzip >db.gz 2>&1",
        "bash -o pipefail -c 'sed /^--/d | gzip >>/var/backups/db.gz'",
        "tee '/var/my dumps/db.sql' >/dev/null",
        "restic --repo=/var/backups/restic backup --stdin",
    ],
)
def test_add_does_not_warn_of_a_path_on_a_volume(warning, pipe_to):
    assert warning(pipe_to) == ""


@pytest.mark.parametrize(
    ("pipe_to", "path"),
    [
        ("gzip >/backups/db.gz", "/backups/db.gz"),
        ("gzip >/var/backups-old/db.gz", "/var/backups-old/db.gz"),
        ("gzip >/var/backups/../db.gz", "/var/db.gz"),
        ("gzip >/var/backups/db.new && mv /var/backups/db.new /var/db.gz", "/var/db.gz"),
        ("gzip >db.gz 2>/var/backups/log", "/root/db.gz"),
        ("gzip >~/db.gz", "/root/db.gz"),
        ("gzip >/dev/shm/db.gz", "/dev/shm/db.gz"),
        ("sh -c 'dd of=/var/db.sql' 2>/var/backups/log", "/var/db.sql"),
    ],
)
def test_add_names_a_path_that_is_not_on_a_volume(warning, pipe_to, path):
    assert f"deleted with that container: {path}. Mount" in warning(pipe_to)


@pytest.mark.parametrize("pipe_to", ["tee db.sql >/dev/null", "store-dump", "gzip >'/var/backups/db.gz"])
def test_add_gives_a_general_warning_if_it_finds_no_path(warning, pipe_to):
    assert UNKNOWN in warning(pipe_to)


def test_add_does_not_judge_the_paths_of_another_machine(warning):
    assert warning("gzip >/backups/db.gz", machine="two") == ""
