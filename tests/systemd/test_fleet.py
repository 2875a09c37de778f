"""fleet.md and remote-api.md work as written, with Debian's Ansible and haproxy. `-s` shows Ansible's summaries."""

import itertools
import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.integration.api.original_routes import NEW_JOB, ROUTES, assert_fields
from tests.systemd import layers
from tests.systemd.fleet_guide import ansible_and_haproxy, blocks, write

pytestmark = [pytest.mark.systemd, pytest.mark.named]

ROLES = {"db1": "db", "db2": "db", "web1": "web", "web2": "web", "web3": "web"}
GROUP_VARS = "fleet/group_vars/meshcron.yaml"
DROP_MDNS = """table inet firewall {
    chain input { type filter hook input priority 0; udp dport 5353 drop; }
}
"""


def mesh(server):
    return json.loads(server.attempt("meshcron status --json").stdout)["mesh"]


class Fleet:
    """Five fresh servers, a client, and the control machine, which also runs haproxy. Only that has a checkout."""

    def __init__(self, machines):
        packages = machines.directory / "layer/packages"
        subprocess.run([layers.CHECKOUT / "scripts/deb", packages], check=True)  # a machine cannot download Python
        self.control = machines.add(packages.parent, ansible_and_haproxy())
        write(self.control, "/src/scripts/deb", "#!/bin/sh\necho /packages/*.deb\n", "755")
        self.client = machines.add()
        self.servers = {name: machines.add() for name in ROLES}
        self.connect({"cron": self.control, "client": self.client, **self.servers})
        prepare, self.playbook = blocks("Install the servers")
        self.control.run(f"cd /src\n{prepare}", timeout=900)
        self.key = self.control.run("cat fleet/cluster.key").strip()
        for name, text in zip(("inventory", "jobs"), blocks("Install the servers", "yaml"), strict=True):
            write(self.control, f"fleet/{name}.yaml", text)

    def connect(self, by_name):
        """Set up host names, and ssh to an ordinary user of the servers who may use sudo."""
        hosts = "".join(f"{machine.address} {name} {name}.example.org\n" for name, machine in by_name.items())
        for name, machine in by_name.items():
            machine.run(f"echo {name} >/etc/hostname && hostname {name}")
            write(machine, "/etc/hosts", f"127.0.0.1 localhost\n{hosts}")
            if machine is not self.control:
                machine.run("rm -r /src")
        keys = ""
        for machine in self.control, self.client:
            write(machine, ".ssh/config", "User alice\nStrictHostKeyChecking accept-new\n")
            keys += machine.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub")
        for server in self.control, *self.servers.values():
            server.run("useradd --create-home alice && systemctl enable --now ssh")
            write(server, "/home/alice/.ssh/authorized_keys", keys)
            write(server, "/etc/sudoers.d/alice", "alice ALL=(ALL) NOPASSWD: ALL\n", "440")

    def play(self, fails_at=None, options=""):
        """Run the playbook, and return the servers that it changed. The verbose output has every remote command."""
        script = self.playbook.replace("playbook.yaml", f"playbook.yaml {options}")
        done = self.control.attempt(f"export ANSIBLE_VERBOSITY=3 ANSIBLE_DIFF_ALWAYS=1\n{script}", timeout=900)
        tasks, _, summary = done.stdout.partition("PLAY RECAP")
        print(summary)
        assert self.key not in done.stdout + done.stderr
        failed = [task for task in tasks.split("\nTASK [") if "\nfatal: " in task]
        outcome = done.returncode, [task.partition("]")[0] for task in failed]
        assert outcome == ((2, [fails_at]) if fails_at else (0, [])), "".join(failed)[-6000:] + done.stderr
        changes = dict(re.findall(r"^(\w+) +: ok=\d+ +changed=(\d+)", summary, re.MULTILINE))
        assert changes.keys() == ROLES.keys()
        return [name for name, count in changes.items() if count != "0"]

    def check_cluster(self):
        for server in self.servers.values():
            assert {one["Name"]: one["Tags"]["role"] for one in server.json("meshcron members --json")} == ROLES
            assert [job["name"] for job in server.json("meshcron ls --json")] == ["backup", "deploy"]


def check_original_routes(client, define_call, address):
    for route in ROUTES:
        command = define_call + route.curl(address, NEW_JOB["name"]) + r" -w '\n%{http_code}'"
        body, _, code = client.run(command).rpartition("\n")
        assert code == route.status[:3], (command, body)
        assert_fields(json.loads(body), route.fields)


def check_deployment(fleet):
    """The page's job succeeds on all web servers. Then it fails on the first one, which logs that."""
    setup, step = blocks("Run a job from a deploy pipeline")
    web = [server for name, server in fleet.servers.items() if ROLES[name] == "web"]
    for server in web:
        write(server, "/usr/local/bin/deploy", "#!/bin/sh\necho done >>/root/deployed\n", "755")
    fleet.client.run(setup + step)
    assert [server.run("cat deployed") for server in web] == ["done\n"] * 3
    web[0].run("echo 'exit 42' >>/usr/local/bin/deploy")
    assert fleet.client.attempt(step).returncode == 42
    assert "exit_code=42" in fleet.control.run(*blocks("Read the log"))


def check_pipelines_across_a_power_cut(fleet):
    """When the leader loses power, ten pipelines wait for their runs, and ten are starting. Half of each ten fail."""
    leader, *survivors = fleet.servers.values()
    codes = {f"deploy-{number:02}": 50 + number if number % 2 else 0 for number in range(20)}
    command = "echo {} >>/root/starts; until [ -e /root/finish ]; do sleep 1; done; exit {}"
    jobs = [
        {"name": name, "schedule": "@manually", "tags": {"role": "web:1"}, "command": command.format(name, code)}
        for name, code in codes.items()
    ]
    leader.run("meshcron apply -f -", stdin=json.dumps(jobs))
    token = leader.run("meshcron token add twenty " + " ".join(f"--job {name}" for name in codes))
    write(fleet.client, "pipeline.token", token, "600")
    _, step = blocks("Run a job from a deploy pipeline")

    def pipeline(name):
        """Each pipeline has its own address, so that haproxy spreads them over the agents."""
        address = f"10.77.0.{100 + list(codes).index(name)}"
        fleet.client.run(f"ip address add {address} dev lo")
        write(fleet.client, f"{name}/.curlrc", f"interface {address}\n")
        return fleet.client.attempt(f"export CURL_HOME={name}\n" + step.replace("deploy", name), timeout=300)

    def starts():
        return sorted(name for server in survivors for name in server.run("touch starts; cat starts").split())

    names = list(codes)
    with ThreadPoolExecutor(len(names)) as pool:
        try:
            pipelines = [pool.submit(pipeline, name) for name in names[:10]]
            wait_for(lambda: len(starts()) >= 10, "ten starts", 120)
            wait_for(lambda: mesh(leader)["leader"] == "db1", "db1 to lead", 120)
            pipelines += [pool.submit(pipeline, name) for name in names[10:]]
            leader.set_link("down")  # otherwise the shared kernel would close its connections
            leader.power_off()
            wait_for(lambda: len(starts()) >= 20 or any(one.done() for one in pipelines), "twenty starts", 120)
            assert [one.result() for one in pipelines if one.done()] == []
        finally:
            for server in survivors:
                server.run("touch finish")
    results = [one.result() for one in pipelines]
    assert [one.returncode for one in results] == list(codes.values()), [one.stderr for one in results]
    assert starts() == names
    assert [len(survivors[0].json(f"meshcron history {name} --json")) for name in names] == [1] * 20


def test_five_servers_meet_by_mdns_and_give_pipelines_their_results_across_a_power_cut(machines):
    fleet = Fleet(machines)
    client, db1 = fleet.client, fleet.servers["db1"]
    write(db1, "/etc/meshcron/conf.d/leader.toml", "priority = 200\n")  # no pipeline's job runs on db1
    assert fleet.play() == list(ROLES)
    fleet.check_cluster()
    assert fleet.play() == []
    assert fleet.play(options="--check") == []

    assert client.attempt("command -v meshcron").returncode == 1
    assert client.attempt("curl db1:8080/health").returncode == 7  # connection refused
    on_server, *on_client = blocks("Call the API from another machine")
    db1.run(on_server)
    assert client.json("".join(on_client))["agent"]["name"] == "db1"
    [define_call] = re.findall(r"(?m)^call\(\).*\n", on_client[-1])
    check_original_routes(client, define_call, "https://db1.example.org:8080")

    write(fleet.control, GROUP_VARS, *blocks("Give the API one address", "yaml"))
    assert fleet.play() == list(ROLES)
    *on_balancer, trust = blocks("Give the API one address")
    fleet.control.run("".join(on_balancer))
    client.run(trust + "sed -i 's/^machine db1/machine cron/' .meshcron-netrc")
    for file in (".meshcron-netrc", "meshcron.pem"):
        write(fleet.control, file, client.run(f"cat {file}"), "600")
    reached, sources = set(), (f"127.0.{number // 250}.{number % 250 + 1}" for number in itertools.count())

    def all_agents_responded():
        """haproxy chooses the agent by the client's address."""
        request = f"call -f --interface {next(sources)} --connect-to ::127.0.0.1: https://cron.example.org:8080/v1/"
        reached.add(fleet.control.json(define_call + request)["agent"]["name"])
        return reached == set(ROLES)

    wait_for(all_agents_responded, "every agent behind haproxy", 60)
    wait_for(lambda: (mesh(db1)["leader"], mesh(db1)["voters"]) == ("db1", 5), "db1 to lead five voters", 180)
    check_deployment(fleet)

    secrets = fleet.key, client.run("cat .meshcron-netrc").split()[-1], client.run("cat pipeline.token").strip()
    for server in fleet.servers.values():
        journal = server.run("journalctl --all")  # sudo and Ansible log their arguments
        assert [secret for secret in secrets if secret in journal] == []

    check_pipelines_across_a_power_cut(fleet)


def test_playbook_refuses_separate_clusters_until_join_is_set_and_prunes_jobs_unless_the_file_is_empty(machines):
    """The network drops mDNS. One server had the package before the key, and was reset as for an image."""
    fleet = Fleet(machines)
    for server in fleet.servers.values():
        server.run("nft -f -", stdin=DROP_MDNS)
    fleet.control.run("scp fleet/meshcron.deb web3:/tmp && ssh web3 sudo apt-get install --yes /tmp/meshcron.deb")
    fleet.servers["web3"].run(*blocks("Use VM images"))
    fleet.play(fails_at="Check that all servers are in one cluster")
    assert [mesh(server)["jobs"] for server in fleet.servers.values()] == [0] * 5

    write(fleet.control, GROUP_VARS, *blocks("Networks without multicast", "yaml"))
    fleet.play()
    fleet.check_cluster()

    db1 = fleet.servers["db1"]
    db1.run("meshcron key rotate")
    write(fleet.control, "fleet/jobs.yaml", "")
    assert fleet.play(fails_at="Apply jobs.yaml on one server") == ["db1"]  # only the job file; the new key stays
    fleet.check_cluster()

    _, jobs = blocks("Install the servers", "yaml")
    write(fleet.control, "fleet/jobs.yaml", jobs.partition("- name: deploy")[0])
    fleet.play()
    assert [job["name"] for job in db1.json("meshcron ls --json")] == ["backup"]
