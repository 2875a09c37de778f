"""Installs and inspects clusters of machines with systemd."""

from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers

INSTALL = "/opt/meshcron/bin/meshcron install"
WITHOUT_MULTICAST = "mkdir -p /etc/meshcron && echo 'no_mdns = true' >/etc/meshcron/meshcron.toml"


def named(machines, name, *extra_layers):
    """Boot a machine with this host name, the meshcron package, and the programs of `layers.tools`."""
    machine = machines.add(*machines.package_layers, *extra_layers, layers.tools())
    machine.run(f"echo {name} >/etc/hostname && hostname {name} && echo 127.0.1.1 {name} >>/etc/hosts")
    return machine


def online(machine):
    done = machine.attempt("meshcron members")
    return sorted(line.split()[0] for line in done.stdout.splitlines() if "alive" in line or "online" in line)


def fingerprint(machine):
    return machine.json("meshcron key show --json")["fingerprint"]


DOWN_AFTER_S = 10


def cluster_of_three(machines):
    three = [machines.add_with_package() for _ in range(3)]
    for machine in three:
        machine.run("/opt/meshcron/bin/meshcron install --no-start")
        machine.run(f"meshcron config set down_after {DOWN_AFTER_S}s")
        if machine is not three[0]:
            key = three[0].run("meshcron key show --secret")
            machine.run("umask 077; cat >/etc/meshcron/cluster.key", stdin=key)
        machine.run("meshcron install")
    wait_for(lambda: three[0].json("meshcron status --json")["mesh"]["voters"] == 3, "three voters", 90)
    three[0].run("meshcron add backup '30 2 * * *' --all -- true")
    assert "machine_down" in three[0].run(f"meshcron notify add ops {machines.webhook.url}")
    return three
