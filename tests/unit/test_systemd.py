"""The start notification, the exit code and the log priorities for systemd."""

import logging
import os
import socket
import uuid

import pytest
import structlog
from click.testing import CliRunner

from meshcron import systemd
from meshcron.cli.root import root
from meshcron.runtime.logs import configure_logs


@pytest.mark.parametrize("abstract", [False, True])
def test_the_agent_notifies_systemd_of_its_start(monkeypatch, tmp_path, abstract):
    monkeypatch.chdir(tmp_path)  # the path of a socket has at most 107 bytes
    name = uuid.uuid4().hex
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" * abstract + name)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" * abstract + name)
        systemd.notify_started()
        assert manager.recv(100, socket.MSG_DONTWAIT) == b"READY=1"


@pytest.mark.parametrize(("notify", "codes"), [(False, [2, 1]), (True, [78, 78])])
def test_a_config_error_exits_with_code_78_only_under_a_systemd_notify_unit(tmp_path, notify, codes):
    (tmp_path / "broken.toml").write_text("name = ")
    environment = {"NOTIFY_SOCKET": str(tmp_path / "notify") if notify else None}
    wrong = (["--slots", "0"], ["--config", str(tmp_path / "broken.toml")])
    assert [CliRunner().invoke(root, ["up", *flags], env=environment).exit_code for flags in wrong] == codes


@pytest.mark.parametrize(("inherited", "prefixes"), [(False, ["<6>", "<3>", "<3>", "<4>"]), (True, [])])
def test_each_line_in_the_journal_has_its_priority(capfd, monkeypatch, inherited, prefixes):
    stream = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino + inherited}")
    monkeypatch.setattr(logging, "lastResort", None)
    try:
        configure_logs("info", "text")
        structlog.get_logger().info("one")
        structlog.get_logger().error("two\nlines")
        logging.lastResort.handle(logging.makeLogRecord({"levelno": logging.WARNING, "msg": "of a library"}))
    finally:
        structlog.reset_defaults()
    assert [line[:3] for line in capfd.readouterr().err.splitlines() if line.startswith("<")] == prefixes


def test_in_the_container_image_hints_use_docker_commands(monkeypatch, tmp_path):
    monkeypatch.setattr(systemd, "IMAGE_FILE", tmp_path)
    assert systemd.command("start") == "docker start meshcron"
    assert systemd.see_log() == '"docker logs meshcron" shows the log'
    assert systemd.how_to_add("join", "db1").endswith('then "docker restart meshcron"')
    assert systemd.how_to_add("run_as", "ann") == '"meshcron config set run_as ann" (append its current values)'
