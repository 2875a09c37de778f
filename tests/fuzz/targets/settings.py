"""Targets for the files that configure a machine: meshcron.toml, units, environment files and /etc/hosts."""

from __future__ import annotations

import re
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from meshcron import config_loader
from meshcron.cli.machine import unit
from meshcron.daemon import hosts_file
from meshcron.errors import MeshcronError
from meshcron.formats.env_file import env_file
from meshcron.service.schema import fields
from tests.fuzz.target import Target, text_of, text_seeds

EXAMPLE_CONFIGURATION = Path(__file__).parents[3] / "conf/meshcron.toml"


def check_configuration(data: bytes) -> bool:
    machine = config_loader.Machine("web1", Path("/nonexistent"))
    try:
        config = config_loader.build(config_loader.from_texts({Path("meshcron.toml"): text_of(data)}), machine)
    except MeshcronError:
        return False
    config.warnings()
    return True


def check_system_file(data: bytes) -> bool:
    """Read the input as a unit, as /etc/hosts, and as the variables of a job."""
    text = text_of(data).replace("EnvironmentFile", "")  # the parser would read the file that it names
    unit.agent_arguments(text, unit.environment(text))
    unit.fingerprint(text)
    with patch.object(hosts_file, "HOSTS_FILE", SimpleNamespace(read_text=lambda **_: text)):
        hosts_file.full_names("web1")
    _check_variables(text)
    return True


def _check_variables(text: str) -> None:
    assignments = [assignment.partition("=") for assignment in text.split(";")]
    try:
        variables = fields.env({name: value for name, _, value in assignments}, "env")
        lines = env_file(variables).decode().split("\n")[:-1]
    except MeshcronError:
        return
    read_back = dict(line.lstrip().removesuffix("\r").split("=", 1) for line in lines if not line.startswith("#"))
    assert read_back == variables, "a container engine would read other variables"


CONFIGURATIONS = [
    *re.findall(r"(?m)^\w+ = .*\n", EXAMPLE_CONFIGURATION.read_text()),
    'http = "[::1]:8080"\njoin = ["web2:8946", "10.0.0.1"]\ntag = {role = "web"}\n',
    'ledger = "etcd://etcd1:2379,[::1]/prefix"\n',
    'api_names = ["cron.example"]\nname = "web1"\n',
    'public_url = "https://cron.example:8443/x"\nadvertise = "web1.example"\nbind = "10.0.0.1"\n',
    'notify_local = ["127.0.0.0/8"]\n',
    'data_dir = "~/x"\nrun_as = ["bob"]\n',
]

SYSTEM_FILES = [
    "A=1;B=a b",
    '[Service]\nEnvironment="A=1 2" B=%%\nExecStart=/opt/meshcron/bin/meshcron up \\\n --tag ${A} $B\n',
    "export LANG='C'\nA = \"1\" # comment\n",
    "127.0.1.1 web1.example web1 # comment\n",
]

TARGETS = {
    "configuration": Target(
        check_configuration,
        text_seeds(CONFIGURATIONS),
        ["config_loader", "config", "text.values", "text.toml_text", "text.etcd_url"],
    ),
    "system_files": Target(
        check_system_file,
        text_seeds(SYSTEM_FILES),
        ["formats.env_file", "cli.machine.unit", "daemon.hosts_file"],
    ),
}
