"""The archives of scripts/bundle, on a Debian machine with systemd and on one with only BusyBox and glibc."""

import functools
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.integration.agent import old_kernel
from tests.integration.agent.real_agent import wait_for
from tests.programs import needs
from tests.systemd import http_jobs, layers
from tests.systemd.artifacts import check_scripts
from tests.systemd.busybox import BusyBox
from tests.systemd.http_jobs import SYSTEM_CAS

pytestmark = [pytest.mark.systemd, pytest.mark.named]

HOME = "/usr/local/meshcron"
PYTHON = f"{HOME}/current/python/bin/python3"
BOOT_LINE = f"{HOME}/current/meshcron service start"
LONG = "meshcron add long @yearly -- 'touch /root/began; until [ -e /root/end ]; do sleep 1; done'"
TRACES = "find /usr /etc /var/lib /var/log /run -name '*meshcron*' -prune -print"


@pytest.fixture(scope="session")
def archive(tmp_path_factory):
    """A function that builds the archive for an architecture, once for each test session."""

    @functools.cache
    def build(architecture):
        command = [layers.CHECKOUT / "scripts/bundle", architecture, tmp_path_factory.mktemp("my bundles")]
        return subprocess.check_output(command, text=True).strip()

    return build


@pytest.fixture
def debian(machines, archive, tmp_path):
    """A machine with systemd and the unpacked bundle, which the user `nobody` owns."""
    (tmp_path / "layer").mkdir()
    shutil.copy(archive("amd64"), tmp_path / "layer/bundle.tar.gz")
    machine = machines.add(tmp_path / "layer")
    unpack(machine, "nobody")
    return machine


def unpack(machine, owner="root"):
    machine.run(f"tar xzf /bundle.tar.gz && mv meshcron-* 'my bundle' && chown -R {owner} 'my bundle'")


def make_newer(machine):
    """Turn the unpacked bundle into that of another version."""
    file = "python/lib/python3.15/site-packages/meshcron/VERSION"
    machine.run(f"cd 'my bundle' && echo 9.0 >{file} && sha256sum {file} >>SHA256SUMS")


def succeeded(machine, job):
    def runs():
        return [one for one in machine.json(f"meshcron history {job} --json") if one["status"] == "success"]

    return wait_for(runs, f"a run of {job}", 90)


def agent(machine):
    """The process ID and the version of the agent, once it is ready."""
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the agent", 90)
    pid = machine.json("cat /var/lib/meshcron/agent.json")["pid"]
    return pid, machine.json("meshcron status --json")["agent"]["version"]


def check_upgrade(machine, run_long):
    """Check that a damaged bundle changes nothing, and that a newer one replaces the agent while a job continues."""
    before = agent(machine)
    machine.run(run_long)
    wait_for(lambda: machine.attempt("test -e began").returncode == 0, "the job", 60)
    make_newer(machine)
    copies = machine.run(f"ls {HOME}; readlink {HOME}/current")
    refused = machine.attempt("cd 'my bundle' && mv LICENSE .. && ./meshcron install")
    assert (refused.returncode, "Unpack the archive again" in refused.stderr) == (1, True)
    assert (agent(machine), machine.run(f"ls {HOME}; readlink {HOME}/current")) == (before, copies)

    machine.run("cd 'my bundle' && mv ../LICENSE . && ./meshcron install && ./meshcron install")
    machine.run("rm -r 'my bundle'; touch end")
    assert agent(machine)[1] == "9.0"
    assert len(succeeded(machine, "long")) == 1
    assert machine.run(f"ls {HOME} | grep -c bundle-; find {HOME} ! -user root") == "2\n"


def test_bundle_installs_upgrades_and_uninstalls_with_systemd(debian):
    """The installed bundle also uses the machine's time zones, and trusts the machine's certificates in Apprise and in
    an HTTP job, until they are removed."""
    assert "boot" not in debian.run("umask 077; 'my bundle/meshcron' install")
    assert debian.run("systemctl is-enabled meshcron") == "enabled\n"
    debian.run("runuser -u nobody -- meshcron --version")
    debian.run("cp /usr/share/zoneinfo/Asia/Tokyo /usr/share/zoneinfo/Asia/Mine")
    debian.run("meshcron next @daily --tz Asia/Mine")

    debian.run("""openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=m1 -addext subjectAltName=IP:127.0.0.1 \\
            -keyout /root/key.pem -out /root/cert.pem
        systemd-run openssl s_server -www -accept 127.0.0.1:4433 -key /root/key.pem -cert /root/cert.pem
        meshcron add get @yearly --http https://127.0.0.1:4433/""")
    apprise = f"{PYTHON} -c 'import apprise, requests; requests.get(\"https://127.0.0.1:4433/\")'"
    wait_for(lambda: "CERTIFICATE_VERIFY_FAILED" in debian.attempt(apprise).stderr, "the server", 30)
    assert debian.attempt("meshcron run get --wait").returncode == 1
    debian.run(f"cp {SYSTEM_CAS} cas.pem && cat cert.pem >>{SYSTEM_CAS}")
    debian.run(f"meshcron run get --wait && {apprise}")
    debian.run(f"cp cas.pem {SYSTEM_CAS}")
    assert len(http_jobs.senders(debian)) == 1  # it has loaded the removed certificate
    assert debian.attempt("meshcron run get --wait").returncode == 1

    check_upgrade(debian, f"{LONG} && meshcron run long")
    check_scripts(debian, "/usr/local/meshcron/current")
    debian.run("meshcron service stop && ! systemctl is-active meshcron && meshcron service start")
    debian.run("meshcron uninstall --purge --yes")
    assert debian.run(TRACES.replace("/run", "")) == ""


def test_bundle_installs_under_a_prefix_on_a_read_only_system(debian):
    """As on a NAS, /usr and /opt are read-only, and the user `nobody` owns the storage pool. The jobs survive a system
    update that erases meshcron's files in /etc and /var."""
    home = "/mnt/my pool/meshcron"
    meshcron = f"'{home}/current/meshcron'"
    read_only = "for path in /usr /opt; do mount --bind -o ro $path $path; done; ! touch /usr/local/a"
    debian.run(f"{read_only} && install -d -o nobody '/mnt/my pool'")
    refused = debian.attempt("'my bundle/meshcron' install")
    assert (refused.returncode, "Read-only" in refused.stderr, "--prefix DIR" in refused.stderr) == (1, True, True)

    link = f"ln -sfn '{home}/etc' /etc/meshcron"
    debian.run(f"mkdir -p '{home}/etc' && {link}")
    debian.run("cat >/etc/meshcron/meshcron.toml", stdin=f'data_dir = "{home}/data"')
    printed = debian.run("'my bundle/meshcron' install --prefix '/mnt/my pool' 2>&1")
    expected = ["nobody can change", "completion was not installed", f"add {home}/current to your PATH", "m1 is ready"]
    assert [text for text in expected if text not in printed] == []
    debian.run(f"{meshcron} add kept @yearly -- true")

    make_newer(debian)
    assert "Installed meshcron 9.0" in debian.run("'my bundle/meshcron' install && rm -r 'my bundle'")
    debian.run("systemctl disable --now meshcron; rm -r /etc/meshcron /etc/systemd/system/meshcron.*")
    debian.power_off()
    debian.boot()
    debian.run(f"{read_only} && {link} && {meshcron} install && {meshcron} run kept --wait")
    debian.run(f"{meshcron} uninstall --purge --yes")
    assert debian.run(f"ls '{home}'") == "etc\n"


def test_bundle_joins_and_supervises_its_agent_without_systemd(machines, debian, archive):
    """A BusyBox machine without systemd and pidfd_open goes through an installation, a reboot, an agent crash, wrong
    settings, an upgrade and an uninstall."""
    debian.run("'my bundle/meshcron' install")
    with BusyBox(machines, "amd64") as nas:
        shutil.copy(archive("amd64"), nas.disk / "bundle.tar.gz")
        unpack(nas, "ann")
        code = debian.run("meshcron invite").split()[-1]
        printed = nas.run(f"cd 'my bundle' && MINE=1 ./meshcron install --invite {code}")
        assert ("one of 2 machines" in printed, printed.splitlines()[-1].strip()) == (True, BOOT_LINE)
        probe = "import ctypes; print(ctypes.CDLL(None).syscall(434, 1, 0))"
        assert nas.run(f"{PYTHON} -c '{probe}'") == "-1\n", "pidfd_open still works"

        nas.run("meshcron tag nas role=nas")
        debian.run("meshcron add names '@every 2s' --timezone Europe/Berlin --tag role=nas -- 'env >/root/env'")
        succeeded(debian, "names")
        debian.run("meshcron disable names")
        names = wait_for(lambda: re.findall(r"(?m)^(?!MESHCRON_)(\w+)=", nas.run("cat env")), "the variables")
        assert set(names) - {"PWD", "OLDPWD", "SHLVL"} == {"HOME", "LOGNAME", "PATH", "SHELL", "USER"}

        first = agent(nas)
        nas.run(BOOT_LINE)
        assert agent(nas) == first
        nas.power_off()
        nas.boot()
        assert "meshcron service start" in nas.attempt("meshcron doctor").stdout
        nas.run(f"trap '' QUIT; {BOOT_LINE}")
        killed = agent(nas)
        assert nas.run(f"grep Seccomp: /proc/{killed[0]}/status").split()[1] == "2"
        nas.run(f"kill -9 {killed[0]}")
        assert agent(nas)[0] != killed[0]
        ignored = nas.run(f"grep SigIgn: /proc/{agent(nas)[0]}/status").split()[1]
        assert int(ignored, 16) & 1 << signal.SIGQUIT - 1 == 0, "jobs would inherit this from the boot task"

        nas.run("read supervisor agent </run/meshcron.pid; kill -9 $supervisor")
        assert f'"kill {agent(nas)[0]}"' in nas.attempt("meshcron service stop").stderr
        nas.run(f"pid={agent(nas)[0]}; kill $pid; while [ -e /proc/$pid/exe ]; do sleep 1; done; {BOOT_LINE}")

        assert "meshcron service restart" in nas.run("meshcron config set http 192.0.2.1:8080")
        assert "waiting for the address 192.0.2.1 (http)" in nas.run("meshcron service restart 2>&1")
        nas.run("meshcron config unset http && meshcron config set data_dir /etc/passwd")
        failed = nas.attempt("meshcron service restart")
        assert (failed.returncode, "/etc/passwd" in failed.stderr) == (1, True)
        nas.run("meshcron config unset data_dir && meshcron service start")

        check_upgrade(nas, f"{LONG.replace(' -- ', ' --tag role=nas -- ')} && meshcron run long")
        assert "has left its cluster" in nas.attempt("meshcron uninstall").stderr
        assert nas.attempt(BOOT_LINE).returncode != 0
        nas.run("meshcron uninstall --purge --yes")
        assert (nas.run(TRACES), nas.attempt("pidof python3").stdout) == ("", "")


def test_bundle_restores_a_backup_without_systemd(machines, archive):
    """On a machine without systemd, meshcron is backed up, removed, and installed again with `--no-start`. `meshcron
    restore` then starts the agent, and the saved job runs."""
    with BusyBox(machines, "amd64") as nas:
        shutil.copy(archive("amd64"), nas.disk / "bundle.tar.gz")
        unpack(nas)
        nas.run("'my bundle/meshcron' install && meshcron add kept @yearly -- true")
        nas.run("echo 'seven purple lanterns drift' >words && meshcron backup saved --passphrase-file words")
        nas.run("meshcron uninstall --purge --yes")
        assert nas.run("'my bundle/meshcron' install --no-start").splitlines()[-1].strip() == BOOT_LINE
        assert "running and ready" in nas.run("meshcron restore saved --passphrase-file words --yes")
        nas.run("meshcron run kept --wait")


def test_bundle_uses_the_sender_with_systemd(debian):
    debian.run("'my bundle/meshcron' install")
    http_jobs.check_restart(debian, debian, "systemctl restart meshcron")


def test_bundle_uses_the_sender_with_busybox_on_an_old_kernel(machines, archive):
    # The sender needs OpenSSL, which does without `getrandom` only if the kernel also reports an old version.
    with BusyBox(machines, "amd64", "--getrandom") as nas:
        shutil.copy(archive("amd64"), nas.disk / "bundle.tar.gz")
        unpack(nas)
        nas.run("'my bundle/meshcron' install")
        http_jobs.check_restart(nas, nas, "meshcron service restart", PYTHON)


@needs("qemu-aarch64-static")
def test_arm64_bundle_runs_a_scheduled_job(machines, archive):
    """The arm64 bundle is installed on an emulated arm64 machine, and runs a job there."""
    with BusyBox(machines, "arm64") as nas:
        # The machine is emulated by qemu-user. It first gets the amd64 bundle, which must refuse to install.
        shutil.copy(archive("amd64"), nas.disk / "bundle.tar.gz")
        unpack(nas)
        assert "needs an amd64 system" in nas.attempt("'my bundle/meshcron' install").stderr
        nas.run("rm -r 'my bundle'")
        shutil.copy(archive("arm64"), nas.disk / "bundle.tar.gz")
        unpack(nas)
        nas.run("'my bundle/meshcron' install", timeout=600)
        assert nas.run(f"{PYTHON} -c 'import platform; print(platform.machine())'") == "aarch64\n"
        nas.run("meshcron add hello '@every 5s' -- echo hello")
        run = succeeded(nas, "hello")[0]["id"]
        assert nas.run(f"meshcron output hello {run}") == "hello\n"


@pytest.mark.parametrize("architecture", ["amd64", "arm64"])
def test_bundle_has_pinned_packages_and_notices_and_needs_only_glibc_2_26(archive, tmp_path, architecture):
    """The bundled packages have their pinned versions and license notices, and no binary needs a newer glibc than the
    manual states."""
    subprocess.run(["tar", "xf", archive(architecture), "--strip-components=1", "-C", tmp_path], check=True)
    found = {path.stem.lower().replace("_", "-") for path in tmp_path.rglob("site-packages/*.dist-info")}
    pinned = {"-".join(pin) for pin in re.findall(r"(?m)^(\S+)==(\S+)", layers.CONSTRAINTS.read_text())}
    assert [name.split("-")[0] for name in found - pinned] == ["meshcron"]
    notices = re.findall(r"={79}\n(\S+) \S+\n", (tmp_path / "THIRD-PARTY-NOTICES").read_text())
    assert {"python", "openssl", "libstdcxx", "libffi", "pyzmq", "zeroconf"} <= set(notices)
    programs = [tmp_path / "python/bin/python3", *tmp_path.rglob("*.so"), *tmp_path.rglob("*.so.*")]
    needed = re.findall(r"GLIBC_2\.(\d+)", subprocess.check_output(["readelf", "-V", *programs], text=True))
    print(f"{architecture}: glibc 2.{max(map(int, needed))}")
    assert max(map(int, needed)) <= 26


def test_tls_in_the_bundle_works_on_a_kernel_without_the_getrandom_system_call(archive, tmp_path):
    """Old kernels lack `getrandom`. On such a kernel, the bundle's Python can still create a TLS context."""
    subprocess.run(["tar", "xf", archive("amd64"), "--strip-components=1", "-C", tmp_path], check=True)
    # The kernel version is faked too, because OpenSSL falls back to /dev/urandom only on an old one. glibc 2.28 would
    # refuse that version.
    old = ["unshare", "--ipc", "setarch", "--uname-2.6", sys.executable, "-I", old_kernel.__file__]
    python = [tmp_path / "python/bin/python3", "-I", "-S", "-c", "import ssl; ssl.create_default_context()"]
    subprocess.run([*old, *python], check=True)
