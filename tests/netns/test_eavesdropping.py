"""No credential is readable on the LAN while a user follows docs/remote-api.md and the recipe for Home Assistant.

The commands and haproxy.cfg are those of the manual. The test starts the agents and haproxy instead of Ansible and
systemd, which tests/systemd covers, and its ssh does not use the network.
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from contextlib import closing, contextmanager

import pytest
import yaml

from tests.integration.agent.real_agent import ROOT, environment, wait_for
from tests.netns.capture import Capture
from tests.netns.machines import Lan
from tests.programs import required
from tests.systemd.fleet_guide import blocks
from tests.systemd.test_recipes import blocks as recipe

pytestmark = [pytest.mark.netns, pytest.mark.usefixtures("networks_work")]

ADDRESSES = {"db1": "10.77.0.1", "web1": "10.77.0.2", "cron": "10.77.0.3", "client": "10.77.0.4"}
PASSWORD = "correct-horse-battery-staple"

WITH_HOSTS = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')

STAND_INS = """
sudo() { "$@"; }
systemctl() { :; }
meshcron() { [ "$1" = config ] || "$PYTHON" -m meshcron "$@"; }
ssh() { MESHCRON_DATA_DIR=$HOME/$1 nsenter --net="$NAMESPACES${1%%.*}" bash -c '"$@"' - "${@:2}"; }
export -f sudo meshcron
"""


class Site:
    """Two servers, a load balancer and a client. They share one home directory."""

    def __init__(self, lan, home):
        self.lan, self.home = lan, home
        hosts = "".join(f"{address} {name} {name}.example.org\n" for name, address in ADDRESSES.items())
        (home / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        for directory in ("fleet", "haproxy"):
            (home / directory).mkdir()
        config = (ROOT / "conf/fleet/haproxy.cfg").read_text()
        (home / "fleet/haproxy.cfg").write_text(self.adapted(re.sub(r" +(user|group) haproxy\n", "", config)))

    def adapted(self, text):
        """The manual's text with the paths and the servers of this test."""
        for shown, used in {
            "/etc/haproxy": f"{self.home}/haproxy",
            "/config/": f"{self.home}/",
            "scp -r db1:/opt/meshcron/share/meshcron": f"cp -r {shlex.quote(str(ROOT))}",
            "db1 db2 web1 web2 web3": "db1 web1",
        }.items():
            text = text.replace(shown, used)
        return text

    def start_agents(self):
        [settings] = blocks("Give the API one address", "yaml")
        for name in ("db1", "web1"):
            keys = yaml.safe_load(settings.replace("{{ inventory_hostname }}", name))["meshcron_config"]
            flags = ["--http", keys.pop("http"), *(f"--api-names={one}" for one in keys.pop("api_names"))]
            assert keys == {}
            self.lan.add(name, ADDRESSES[name], self.lan.key).launch(*flags)
        for name in ("cron", "client"):
            self.lan.network.add(name, ADDRESSES[name])
        self.lan.wait_until_whole(voters=1)

    def inside(self, machine):
        return [*self.lan.network.inside(machine), *WITH_HOSTS, str(self.home / "hosts")]

    def attempt(self, machine, script):
        variables = environment(
            HOME=str(self.home),
            PYTHON=sys.executable,
            NAMESPACES=f"/run/netns/{self.lan.network.namespace('')}",
            MESHCRON_DATA_DIR=str(self.home / machine),
        )
        command = [*self.inside(machine), "bash", "-ec", STAND_INS + self.adapted(script)]
        return subprocess.run(command, cwd=self.home, env=variables, capture_output=True, text=True, check=False)

    def run(self, machine, script):
        done = self.attempt(machine, script)
        assert done.returncode == 0, (script, done.stdout, done.stderr)
        return done.stdout.strip()

    def last_word(self, file):
        return (self.home / file).read_text().split()[-1]

    @contextmanager
    def haproxy(self):
        with subprocess.Popen(
            [*self.inside("cron"), required("haproxy"), "-f", self.home / "haproxy/haproxy.cfg"]
        ) as up:
            try:
                yield
            finally:
                up.terminate()


def call_one_server(site):
    """Returns the credentials that were used, as do the next functions."""
    _, *on_client = blocks("Call the API from another machine")
    script = "".join(on_client) + "! call db1.example.org:8080/v1/"  # a user forgets https://
    assert json.loads(site.run("client", script))["agent"]["name"] == "db1"
    return [site.last_word(".meshcron-netrc")]


def administer_and_deploy_through_haproxy(site):
    setup, step = blocks("Run a job from a deploy pipeline")
    admin = site.run("db1", "meshcron token add bob --role admin")
    variables = "".join(re.findall(r"(?m)^export .*\n", step)).replace("$(<pipeline.token)", admin)

    def as_admin(script):
        return site.run("client", variables + script)

    curl = "curl -fsS --cacert meshcron.pem"
    wait_for(lambda: site.attempt("client", f"{curl} https://cron.example.org:8080/ready").returncode == 0, "haproxy")
    as_admin(f"printf {PASSWORD} | meshcron secret set PASSWORD")
    as_admin("meshcron add deploy @manually --all --secret PASSWORD -- 'echo ${#PASSWORD} >>'$HOME/deployed")
    invitation = re.search(r"mi1-\S+", as_admin("meshcron invite"))[0]
    link = json.loads(as_admin("meshcron ui --json"))["url"]
    site.run("client", f"{curl} --cookie-jar cookies {shlex.quote(link)}")
    assert "deploy" in site.run("client", f"{curl} --cookie cookies https://cron.example.org:8080/v1/jobs")

    site.run("client", setup + step)
    for server in ("cron", "db1"):  # a pipeline that was set up before the upgrade
        assert site.attempt("client", step.replace("https://cron", f"http://{server}")).returncode != 0
    assert (site.home / "deployed").read_text().split() == [str(len(PASSWORD))] * 2
    link_code = link.rpartition("=")[2]
    return [admin, PASSWORD, invitation, link_code, site.last_word("cookies"), site.last_word("pipeline.token")]


def use_home_assistant(site):
    [script], [text] = recipe("Add a sensor"), recipe("Add a sensor", "yaml")
    site.run("web1", f"meshcron add backup @daily --one -- true\n{script}")
    configuration = yaml.safe_load(text)
    read = configuration["command_line"][0]["sensor"]["command"]
    site.run("client", configuration["shell_command"]["run_backup"])
    wait_for(lambda: json.loads(site.run("client", read))["health"]["status"] == "ok", "the run")
    return [site.last_word("meshcron.header")]


def check_that_a_leak_would_show(site, capture):
    """curl sends its credentials before a server can refuse plain HTTP."""
    for source, target in (("client", "db1"), ("client", "web1"), ("client", "cron"), ("cron", "db1")):
        for number, form in enumerate(("--oauth2-bearer ", "--data ", "-u a:", "-u ab:", "-u abc:")):
            decoy = f"decoy-{number}-from-{source}-to-{target}"
            assert site.attempt(source, f"curl -f {form}{decoy} http://{target}:8080/v1/jobs").returncode != 0
            assert capture.hops_with(decoy) == {(ADDRESSES[source], ADDRESSES[target])}


def test_the_lan_shows_no_token_secret_or_invitation(tmp_path):
    with closing(Lan("capture", tmp_path, 0)) as lan:
        lan.start()
        with closing(Capture(lan.network)) as capture:
            site = Site(lan, tmp_path)
            site.start_agents()
            secrets = [lan.key, *call_one_server(site), *use_home_assistant(site)]
            *on_balancer, trust = blocks("Give the API one address")
            site.run("cron", "".join(on_balancer))
            site.run("client", trust)
            with site.haproxy():
                secrets += administer_and_deploy_through_haproxy(site)
                secrets += [site.last_word(f"{name}/local.token") for name in ("db1", "web1")]
                assert {secret: capture.hops_with(secret) for secret in secrets} == {
                    secret: set() for secret in secrets
                }
                check_that_a_leak_would_show(site, capture)
