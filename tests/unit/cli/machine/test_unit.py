"""Which systemd units count as edited by the user, and what an upgrade keeps."""

import random

import pytest

from meshcron.cli.cluster import shipped
from meshcron.cli.machine import unit
from tests.released.releases import RELEASES

CURRENT = shipped.unit_for(["/opt/meshcron/bin/meshcron"], "")


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_the_systemd_unit_of_each_earlier_release_is_upgraded_to_the_current_unit(release):
    released = release.unit
    assert (unit.is_edited(released), unit.upgraded(released, ["/opt/meshcron/bin/meshcron"])) == (False, CURRENT)


def test_the_fingerprint_of_the_current_unit_is_pinned():
    """This test fails when the systemd unit changes. If the old unit was released, add its fingerprint to
    `EARLIER_UNITS`. Otherwise `install` assumes that the user has edited it."""
    assert unit.fingerprint(CURRENT) == "99d20cd5cab5c02a"


@pytest.mark.parametrize(
    ("old", "new", "edited"),
    [
        ("\n", "\r\n", False),
        ('# "meshcron', '\ufeff# caf\udce9 "meshcron', False),
        ("RestartSec=2s", "RestartSec = 2s", False),
        ("meshcron up\n", "meshcron up \\\n  --no-mdns\n", False),
        ("/opt/meshcron/bin/meshcron up", '"/my tools/python" -m meshcron agent', False),
        ("RestartSec=2s", "RestartSec=9s", True),
        ("OOMPolicy=continue", "", True),
        ("[Service]", "[Service]\nEnvironment=A=b", True),
        ("ExecStart=", "ExecStart=/usr/bin/nice ", True),
        ("ExecStart=", "ExecStart=-", True),
        ("ExecStart=", "ExecStart=/bin/true\nExecStart=", True),
    ],
)
def test_a_systemd_unit_counts_as_edited_only_if_the_change_is_meaningful(old, new, edited):
    assert old in CURRENT
    assert unit.is_edited(CURRENT.replace(old, new)) is edited


def test_agent_options_with_special_characters_survive_an_upgrade_of_the_systemd_unit():
    rng = random.Random(1)
    for _ in range(200):
        tags = tuple("".join(rng.choices("a \"'\\%${}#;=ü", k=rng.randint(1, 8))) for _ in range(2))
        upgraded = unit.upgraded(shipped.unit({"tag": tags}), ["/other place/meshcron"])
        assert not unit.is_edited(upgraded)
        assert unit.agent_arguments(upgraded, {"a": "expanded"}) == ["--tag", tags[0], "--tag", tags[1]]


def test_systemd_drop_ins_override_the_agent_command_and_set_variables(tmp_path):
    (tmp_path / "env").write_bytes(b'# A=comment\r\nDIR="/srv/my data"\r\nMORE=--slots 3\r\n')
    text = f"""{CURRENT}
        [Service]
        Environment=GONE=1
        Environment=
        Environment="DIR=overridden" "NAME=a b"
        EnvironmentFile=-{tmp_path}/missing
        EnvironmentFile={tmp_path}/env
        ExecStart=
        ExecStart=/bin/meshcron up --data-dir ${{DIR}} $MORE
    """
    variables = unit.environment(text)
    assert variables == {"DIR": "/srv/my data", "NAME": "a b", "MORE": "--slots 3"}
    assert unit.agent_arguments(text, variables) == ["--data-dir", "/srv/my data", "--slots", "3"]
