"""Wake-on-LAN with the installed service and the real timers. The test acts as the machine's network card."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.netns.network import wake_listener
from tests.systemd import layers
from tests.systemd.clusters import online
from tests.systemd.home import wait_until
from tests.systemd.home_reader import Reader, blocks

pytestmark = [pytest.mark.systemd, pytest.mark.named]

INSTALL = "/opt/meshcron/bin/meshcron install"
MAGIC = bytes.fromhex("ff" * 6 + "02000a4d0003" * 16)
FIREWALL = "table ip own { chain out { type filter hook output priority 0; udp dport 9 drop; }; }\n"
WHEN_IDLE = "when_idle='echo inhibited by anna; exit 1' idle_after=3s"
FAILURE = "when_idle failed, so this machine stayed on: exit code 1: inhibited by anna"

RESUME_S = 10
"""How long the NAS takes from the packet until it is back."""

REPORT_RESUMES = f"""
cat >>/{layers.SITE_PACKAGES}/meshcron/runtime/peers/wake_on_lan.py <<END
def _suspended_seconds():
    return os.path.getsize("/root/slept")
END
touch /root/slept
"""
"""The machines share the host's clocks, so an agent learns of a suspend from a file that grows by a byte a second."""


def test_another_member_wakes_a_powered_off_machine_for_a_job(machines):
    """A firewall blocks the leader's Wake-on-LAN packets. A worker also sends a packet, which wakes the powered-off
    machine for its job."""
    # Also covered: the woken machine's `when_idle` command fails after the job, and `status` and `doctor` report that.
    leader, neighbor, nas = (machines.add_with_package() for _ in range(3))
    leader.run(INSTALL)
    leader.run("nft -f -", stdin=FIREWALL)
    key = leader.run("meshcron key show --secret")
    for worker in (neighbor, nas):
        worker.run(f"{INSTALL} --no-start && meshcron config set voter=never join={leader.address}")
        worker.run("install -m 600 /dev/stdin /etc/meshcron/cluster.key && systemctl start meshcron", stdin=key)

    def wait_for_states(*states):
        def found():
            return tuple(one["statusText"] for one in leader.json("meshcron members --json"))

        wait_for(lambda: found() == states, f"the machines are {states}", 60)

    def boot_on_packet(card):
        packet, (source, _) = card.recvfrom(2048)
        assert (packet, source) == (MAGIC, neighbor.address)
        nas.boot()

    wait_for_states("alive", "alive", "alive")
    assert leader.run("meshcron wake m3") == "m3 is already online.\n"
    nas.power_off()
    wait_for_states("alive", "alive", "failed")
    with wake_listener(machines.namespace, 60) as card, ThreadPoolExecutor() as pool:
        output = pool.submit(leader.run, "meshcron wake m3 --wait")
        boot_on_packet(card)
    assert output.result() == "Asked m1, m2 to send a Wake-on-LAN packet to m3.\nm3 is online.\n"
    assert "cannot send a Wake-on-LAN packet" in leader.journal()
    audit = leader.json(
        "curl -sf -H \"Authorization: Bearer $(cat /var/lib/meshcron/local.token)\" 'localhost:8080/v1/audit?count=1'"
    )
    assert [(one["action"], one["name"]) for one in audit] == [("member.wake", "m3")]

    tick = int(time.time()) + 160
    at = f"@at {datetime.fromtimestamp(tick, UTC):%Y-%m-%dT%H:%M:%SZ}"
    leader.run(f"meshcron add backup '{at}' --agent m1 --needs m3 --wake -- 'echo \"woken: $MESHCRON_WOKEN\"'")
    nas.run(f"meshcron config set {WHEN_IDLE} && sync")
    nas.power_off()
    leader.run("systemctl restart meshcron")
    with wake_listener(machines.namespace, 150) as card:
        boot_on_packet(card)
    assert time.time() < tick
    time.sleep(tick - time.time())
    wait_for(lambda: "when_idle failed" in nas.journal(), "when_idle", 60)
    assert leader.run("meshcron output backup") == "woken: m3\n"
    assert FAILURE in nas.run("meshcron status 2>&1")
    assert FAILURE in nas.attempt("meshcron doctor").stdout


def test_a_backup_that_continues_after_the_laptops_sleep_wakes_the_nas_again(machines):
    """The home of docs/home.md, with the real restic and SSH. The lid closes during the laptop's backup, and the idle
    NAS suspends. When the lid opens, the NAS gets a packet, the backup succeeds, and the NAS suspends again."""
    reader = Reader(machines, "server", "nas", "laptop")
    server, nas, laptop = reader.machines.values()
    server.run("mkdir /srv/data && echo photos >/srv/data/file")
    laptop.run("mkdir /home/alice && echo thesis >/home/alice/file")
    for block in blocks("docs/home.md", "bash")[:6]:
        reader.paste(block)
    nas.run(REPORT_RESUMES)
    nas.run("meshcron config set when_idle='touch /root/idle' idle_after=5s && systemctl restart meshcron")
    laptop.run("head -c 40M /dev/urandom >/home/alice/video && echo more >>/home/alice/file")
    laptop.run("tc qdisc add dev eth0 root tbf rate 16mbit burst 32k latency 20ms")
    idle = nas.disk / "root/idle"

    def suspend_nas():
        nas.suspend()
        wait_until(lambda: "nas" not in online(server), "the NAS is offline")

    def resume_nas_on_packet(card):
        while bytes.fromhex(nas.mac.replace(":", "")) * 16 not in card.recv(2048):
            pass  # `--wake` also sends packets to the laptop
        time.sleep(RESUME_S)
        nas.resume()
        nas.run(f"truncate --size +{RESUME_S} /root/slept")

    wait_until(lambda: online(server) == ["laptop", "nas", "server"], "all machines are online")
    suspend_nas()
    with wake_listener(machines.namespace, 60) as card:
        server.run("meshcron run laptop-backup")
        resume_nas_on_packet(card)
    wait_until(lambda: nas.attempt("pgrep sftp-server").returncode == 0, "the upload")
    time.sleep(5)
    laptop.suspend()
    wait_until(idle.exists, "when_idle")
    nas.run("rm /root/idle")
    suspend_nas()
    time.sleep(30)
    assert reader.statuses("laptop-backup") == ["running", "success"]

    with wake_listener(machines.namespace, 60) as card:
        laptop.resume()
        resume_nas_on_packet(card)
    wait_until(lambda: "running" not in reader.statuses("laptop-backup"), "the end of the backup")
    assert reader.statuses("laptop-backup") == ["success", "success"], server.run("meshcron output laptop-backup")
    assert reader.restore("laptop", "/home/alice/file") == "thesis\nmore\n"
    wait_until(idle.exists, "when_idle after the backup")
    assert len(reader.messages()) == 1  # only the test message
