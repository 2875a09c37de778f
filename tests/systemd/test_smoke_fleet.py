"""The files of conf/fleet and the token of docs/remote-api.md, with Debian's Ansible and haproxy. This runs nightly.

test_fleet.py follows the whole guide.
"""

import re

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd.clusters import INSTALL
from tests.systemd.fleet_guide import ansible_and_haproxy, blocks, write

pytestmark = [pytest.mark.systemd, pytest.mark.nightly]

CONFIG = 'http = "0.0.0.0:8080"\napi_names = ["cron.example.org", "db1.example.org"]\n'
BALANCER = "https://cron.example.org:8080"
CURL = "curl -f --cacert meshcron.pem"


def server_with_playbook(machines):
    """A server whose agent is running, and which is also the control machine. The inventory is missing."""
    server = machines.add(*machines.package_layers, ansible_and_haproxy())
    server.run("cp -r /src/conf/fleet fleet && touch fleet/meshcron.deb")
    server.run("/opt/meshcron/bin/meshcron key new --file fleet/cluster.key")
    server.run("install -D -m 600 -t /etc/meshcron fleet/cluster.key")
    server.run(f"{INSTALL} && ln -s /opt/meshcron/bin/meshcron /usr/bin/meshcron")  # as the package does
    write(server, "fleet/jobs.yaml", blocks("Install the servers", "yaml")[1])
    return server


def test_check_mode_reports_the_differences_and_changes_nothing(machines):
    """db1 is a new server. db2 has an agent, and is also the control machine."""
    db1, db2 = machines.add(), server_with_playbook(machines)
    write(db1, ".ssh/authorized_keys", db2.run("ssh-keygen -q -N '' -f ~/.ssh/id_rsa && cat .ssh/id_rsa.pub"))
    db1.run("systemctl start ssh")
    write(db2, ".ssh/config", f"HostName {db1.address}\nStrictHostKeyChecking accept-new\n")
    write(db2, "fleet/inventory.yaml", "meshcron: {hosts: {db1: {}, db2: {ansible_connection: local}}}")

    output = db2.run("cd fleet && ansible-playbook -i inventory.yaml playbook.yaml --check", timeout=280)

    def changed(name):
        return [task.partition("]")[0] for task in output.split("\nTASK [") if f"\nchanged: [{name}]" in task]

    assert changed("db1")[-1] == "Install the package if it is missing"
    assert changed("db2") == ["Write the configuration", "Copy the package", "Copy jobs.yaml"]
    assert db1.attempt("test -e /etc/meshcron").returncode == 1
    assert db2.attempt("test -e /etc/meshcron/conf.d/fleet.toml").returncode == 1
    assert db2.json("meshcron ls --json") == []


def test_the_playbook_activates_a_valid_configuration_even_without_agent_json_and_writes_no_invalid_one(machines):
    """An agent has no `agent.json` while it leaves its own cluster for that of a server which was restarted before."""
    server = server_with_playbook(machines)
    inventory = "meshcron: {hosts: {db1: {ansible_connection: local}}, vars: {meshcron_config: {slots: 7}}}"
    write(server, "fleet/inventory.yaml", inventory)
    server.run("rm /var/lib/meshcron/agent.json")

    server.run("cd fleet && ansible-playbook -i inventory.yaml playbook.yaml", timeout=280)

    assert server.json("meshcron config get slots --json")["in_use"] == 7

    write(server, "fleet/inventory.yaml", inventory.replace("slots", "slotz"))
    mistyped = server.attempt("cd fleet && ansible-playbook -i inventory.yaml playbook.yaml", timeout=280)
    assert "did you mean slots?" in mistyped.stdout
    assert server.run("meshcron config get slots") == "7\n"


def test_haproxy_starts_without_some_names_and_keeps_a_client_with_one_agent_until_that_stops(machines):
    """The names of the three web servers do not resolve."""
    balancer = machines.add(*machines.package_layers, ansible_and_haproxy())
    servers = {name: machines.add_with_package() for name in ("db1", "db2")}
    key = balancer.run("/opt/meshcron/bin/meshcron key new --file key >/dev/null && cat key")
    for name, server in servers.items():
        write(server, "/etc/meshcron/cluster.key", key, "600")
        write(server, "/etc/meshcron/meshcron.toml", f'{CONFIG}name = "{name}"\n')
        server.run(INSTALL)
    wait_for(lambda: len(servers["db2"].json("meshcron members --json")) == 2, "one cluster", 90)
    ready = "curl -f localhost:8080/ready"  # or haproxy would move the client when the second server becomes ready
    wait_for(lambda: all(server.attempt(ready).returncode == 0 for server in servers.values()), "both agents", 90)
    token = servers["db1"].run("meshcron token add alice").strip()
    hosts = "".join(f"{server.address} {name}\n" for name, server in servers.items())
    write(balancer, "/etc/hosts", f"127.0.0.1 localhost cron.example.org\n{hosts}")

    balancer.run("cp -r /src/conf/fleet fleet")
    write(balancer, "fleet/agents.pem", "".join(server.run("meshcron certificate") for server in servers.values()))
    _, *on_balancer, _ = blocks("Give the API one address")
    balancer.run("".join(on_balancer) + "cp /etc/haproxy/cron.pem meshcron.pem")

    def responding_agent():
        return balancer.json(f"{CURL} -u alice:{token} {BALANCER}/v1/")["agent"]["name"]

    wait_for(lambda: balancer.attempt(f"{CURL} -u alice:{token} {BALANCER}/v1/").returncode == 0, "haproxy", 60)
    variables = f"MESHCRON_URL={BALANCER} MESHCRON_CA_FILE=meshcron.pem MESHCRON_TOKEN={token}"
    for _ in range(3):
        link = balancer.json(f"{variables} /opt/meshcron/bin/meshcron ui --json")
        balancer.run(f"rm -f cookies && {CURL} --cookie-jar cookies '{link['url']}'")
        assert balancer.json(f"{CURL} --cookie cookies {BALANCER}/v1/jobs") == []

    # The first request arrives before the health checks have noticed, so it needs a retry on the other server.
    first = responding_agent()
    reject = "table inet firewall { chain input { type filter hook input priority 0; tcp dport 8080 reject; }; }"
    servers[first].run("nft -f -", stdin=reject)
    assert {first, responding_agent()} == servers.keys()


def test_renewing_the_token_replaces_its_file_and_a_failed_attempt_keeps_it(machines):
    """The server is its own client."""
    server = machines.add_with_package()
    write(server, "/etc/meshcron/meshcron.toml", CONFIG)
    write(server, "/etc/hosts", "127.0.0.1 localhost db1.example.org\n")
    write(server, "/usr/local/bin/ssh", '#!/bin/sh\nshift\nexec "$@"\n', "755")
    server.run(INSTALL)
    _, save_certificate, save_token = blocks("Call the API from another machine")
    server.run(save_certificate)
    save_token = save_token.removeprefix("set -e\n")  # as in a terminal

    server.run(save_token)
    server.run("meshcron token rm alice")
    assert "agent" in server.json(save_token)
    renewed = server.run("cat .meshcron-netrc")
    assert re.fullmatch(r"machine db1.example.org login alice password \S+\n", renewed)

    assert "already exists" in server.attempt(save_token).stderr
    assert server.run("cat .meshcron-netrc") == renewed
