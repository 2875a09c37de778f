"""The manual's steps that move the data directory of the service, and the volume of the image."""

import re

import pytest

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.systemd.clusters import INSTALL, cluster_of_three, online
from tests.systemd.test_container import start_with_docker

pytestmark = [pytest.mark.systemd, pytest.mark.named]

SSD = "mkdir -p /mnt/ssd && mount -t tmpfs ssd /mnt/ssd"
STATE = "systemctl show -p ActiveState -p NRestarts meshcron"


def steps(page, heading):
    """The first code block below a heading."""
    return re.search(rf"(?s)# {heading}\n.*?```bash\n(.*?)```", (ROOT / "docs" / page).read_text())[1]


def commands(error):
    """The two commands that an error proposes."""
    return " && ".join(re.search(r"run `(.*?)`, then `(.*?)`", error).groups())


def wait_until_it_runs_jobs(machine, meshcron="meshcron"):
    wait_for(lambda: machine.attempt(f"{meshcron} status").returncode == 0, "the agent", 120)
    machine.run(f"{meshcron} add on-{machine.name} @yearly --on {machine.name} -- true")
    machine.run(f"{meshcron} run on-{machine.name} --wait")


def tags(machine):
    return {one["Name"]: one["Tags"] for one in machine.json("meshcron members --json")}


@pytest.mark.parametrize("is_link", [False, True], ids=["data_dir", "link"])
def test_the_only_voter_keeps_its_jobs_and_its_other_machine_after_a_move(machines, is_link):
    server, other = machines.add_with_package(), machines.add_with_package()
    server.run(f"{SSD} && {INSTALL} && meshcron add kept @yearly --on m1 -- true && meshcron run kept --wait")
    other.run(f"{INSTALL} --invite {server.run('meshcron invite').split()[-1]}")
    server.run("meshcron tag m1 role=server && meshcron tag m2 role=nas")
    script = steps("data-directory.md", "Move the data directory")
    server.run("set -e\n" + (re.sub(r"meshcron config set .*# or: ", "", script) if is_link else script))
    wait_until_it_runs_jobs(server)
    wait_for(lambda: online(server) == ["m1", "m2"], "the other machine", 120)
    wait_until_it_runs_jobs(other)
    assert [run["status"] for run in server.json("meshcron history kept --json")] == ["success"]
    assert tags(server) == {"m1": {"role": "server"}, "m2": {"role": "nas"}}
    server.run("systemctl restart meshcron && meshcron install && meshcron run kept --wait")
    assert server.run("meshcron config set tag a=b").endswith("The running agent uses this value.\n")


def test_the_error_of_a_copied_directory_names_the_steps_for_one_of_three_voters(machines):
    first, _, moved = cluster_of_three(machines)
    first.run("meshcron tag m3 role=nas")
    moved.run(f"{SSD} && systemctl stop meshcron && cp -a /var/lib/meshcron /mnt/ssd/")
    warning = moved.run("meshcron config set data_dir /mnt/ssd/meshcron 2>&1")
    error = moved.attempt("meshcron service start").stderr
    assert sorted(moved.run(f"sleep 5; {STATE}").split()) == ["ActiveState=failed", "NRestarts=0"]
    assert commands(error) == commands(warning) == commands(moved.attempt("meshcron doctor").stdout)
    moved.run(commands(error))
    [old] = wait_for(lambda: [name for name in tags(first) if "~" in name], "the new member", 120)
    first.run(f"meshcron members rm {old}")
    wait_for(lambda: sorted(tags(first)) == ["m1", "m2", "m3"], "the removal", 120)
    wait_until_it_runs_jobs(moved)
    assert tags(first)["m3"] == {"role": "nas"}
    wait_for(lambda: first.json("meshcron status --json")["mesh"]["voters"] == 3, "three voters", 120)


def test_the_agent_of_the_image_continues_on_a_copy_of_its_volume(machines):
    """The first copy follows the error, and the second the manual."""
    host, meshcron = start_with_docker(machines), "docker exec meshcron meshcron"
    host.run(f"{meshcron} add kept @yearly -- true")

    def copy_volume(name):
        volume = '{{range .Mounts}}{{if eq .Destination "/var/lib/meshcron"}}{{.Source}}{{end}}{{end}}'
        source = host.run(f"docker inspect --format '{volume}' meshcron").strip()
        host.run(f"cd /src/conf && docker compose down && cp -a {source} {name}")
        host.run(f"sed -Ei 's,- .*:/var/lib/meshcron,- {name}:/var/lib/meshcron,' /src/conf/compose.yaml")

    copy_volume("/srv/first")
    host.run("cd /src/conf && docker compose up -d")
    error = wait_for(lambda: re.search(".*copied or moved.*", host.run("docker logs meshcron 2>&1")), "the error", 120)
    host.run(f"cd /src/conf && {commands(error[0])}")
    wait_until_it_runs_jobs(host, meshcron)

    copy_volume("/srv/second")
    host.run(f"set -e; cd /src/conf\n{steps('containers.md', 'Move the volume')}")
    wait_for(lambda: host.attempt(f"{meshcron} status").returncode == 0, "the agent", 120)
    assert [job["name"] for job in host.json(f"{meshcron} ls --json")] == ["kept", "on-m1"]
