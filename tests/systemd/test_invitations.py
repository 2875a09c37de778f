"""Machines join with an invitation, by the documented commands."""

import pytest
from msgspec.structs import replace

from meshcron.formats.invitation_code import parse_code
from tests.integration.agent.real_agent import wait_for
from tests.systemd.clusters import INSTALL, WITHOUT_MULTICAST, fingerprint, online

pytestmark = [pytest.mark.systemd, pytest.mark.named]


def test_used_expired_revoked_or_altered_invitation_is_rejected(machines):
    first, second, third = (machines.add_with_package() for _ in range(3))
    first.run(INSTALL)
    used, revoked, valid = (first.json("meshcron invite --json") for _ in range(3))
    expired = first.json("meshcron invite --for 1s --json")
    assert "one of 2 machines" in second.run(f"{INSTALL} --invite {used['code']}")
    first.run(f"meshcron invite rm {revoked['id']}")
    code = parse_code(valid["code"])
    attempts = {
        used["code"]: "has already been used",
        expired["code"]: "has expired",
        revoked["code"]: "does not accept this invitation",
        valid["code"][:-1]: "is mistyped or incomplete",
        replace(code, secret=bytes(16)).text: "does not accept this invitation",
        replace(code, gates=code.gates * 2).text: "does not accept this invitation",
    }
    for text, reason in attempts.items():
        done = third.attempt(f"{INSTALL} --invite -", stdin=text)
        assert (done.returncode != 0, reason in done.stderr) == (True, True), done
        assert third.run("find /etc/meshcron /var/lib/meshcron -name 'cluster.key*' 2>/dev/null || true") == ""
        assert third.attempt("systemctl is-active meshcron").stdout == "inactive\n"
        assert third.attempt("systemctl is-enabled meshcron").stdout == "disabled\n", "a boot would create a cluster"
    assert [one["Name"] for one in first.json("meshcron members --json")] == ["m1", "m2"]

    assert "3 machines" in third.run(f"meshcron join {valid['code']}")
    assert "3 machines" in third.run(f"meshcron join {valid['code']}")  # a member may repeat the command
    assert third.run("systemctl is-enabled meshcron") == "enabled\n"
    for machine in (first, second, third):
        assert "mi1-" not in machine.run("journalctl --no-pager")


def test_join_replaces_only_an_unused_cluster_and_needs_no_multicast(machines):
    first, second, third = (machines.add_with_package() for _ in range(3))
    for machine in (first, second, third):
        machine.run(f"{WITHOUT_MULTICAST} && {INSTALL}")
    code = first.json("meshcron invite --json")["code"]

    third.run("meshcron add mine @daily -- true")
    before = third.run("systemctl show -p MainPID meshcron"), fingerprint(third)
    assert "in use (it has jobs)" in third.attempt(f"meshcron join {code}").stderr
    assert (third.run("systemctl show -p MainPID meshcron"), fingerprint(third)) == before

    own_key = fingerprint(second)
    second.run("echo 'name = \"m1\"' >>/etc/meshcron/meshcron.toml")
    assert 'already has a machine named "m1"' in second.attempt(f"meshcron join {code}").stderr
    assert (fingerprint(second), second.run("systemctl is-active meshcron")) == (own_key, "active\n")

    second.run(WITHOUT_MULTICAST)
    assert second.run(f"meshcron join {code}") == "m2 is a member of the cluster, which has 2 machines.\n"
    assert fingerprint(second) == fingerprint(first)

    first.power_off()
    second.power_off()
    second.boot()
    first.boot()
    wait_for(lambda: online(first) == online(second) == ["m1", "m2"], "both machines after the power cut", 90)


def test_a_removed_machine_is_told_the_remedy_and_joins_again(machines):
    first, second = machines.add_with_package(), machines.add_with_package()
    first.run("/opt/meshcron/bin/meshcron install")
    second.run(f"/opt/meshcron/bin/meshcron install --invite {first.run('meshcron invite').split()[-1]}")
    first.run("meshcron members rm m2")
    wait_for(lambda: len(first.json("meshcron members --json")) == 1, "the removal", 60)
    assert "was removed from its cluster. To add it again" in second.attempt("meshcron install").stderr
    joined = second.run(f"meshcron join {first.run('meshcron invite').split()[-1]} 2>&1")
    assert "joins as a new member" in joined
    assert joined.endswith("m2 is a member of the cluster, which has 2 machines.\n")
