"""Jobs that use the helper programs of an agent, for the tests of the spare Python."""

from tests.integration.agent.real_agent import wait_for

WARNING = "spare copy that gets no security updates"
PID = "systemctl show --value -p MainPID meshcron"

REPLACE = "ln -sf python3.11 /usr/bin/python3"
"""Gives `python3` another version. Needs `layers.distribution_python`."""
REMOVE = "rm -r /usr/bin/python3.15 /usr/lib/python3.15 /usr/lib/*/libsqlite3.so*"
"""Removes the system's Python, and a library that the agent needs. The Python in /usr/local stays."""

ADD_JOBS = """set -e
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=site \
    -addext subjectAltName=IP:127.0.0.1 -keyout /root/site.key -out /usr/local/share/ca-certificates/site.crt
cat /usr/local/share/ca-certificates/site.crt >>/etc/ssl/certs/ca-certificates.crt
printf swordfish | meshcron secret set WORD
meshcron add shell @manually --user nobody --cwd / --secret WORD --fail-on-output '^(LD_|PYTHON)' -- \
    'env; echo "$(id -un) has $WORD of length ${#WORD}"'
meshcron add https @manually --user nobody --cwd / --http https://127.0.0.1:8443/
"""

START_SITE = """set -e
systemctl is-active site || systemd-run --unit site openssl s_server -www -accept 127.0.0.1:8443 \
    -key /root/site.key -cert /usr/local/share/ca-certificates/site.crt
until ss -Hltn sport 8443 | grep -q .; do sleep 0.1; done
"""

CALENDAR = """BEGIN:VCALENDAR
VERSION:2.0
BEGIN:VEVENT
UID:new-year
DTSTART;VALUE=DATE:20200101
RRULE:FREQ=YEARLY
END:VEVENT
END:VCALENDAR
"""


def use_distribution_python(machine):
    """Move the environment of `machines.package_layers` to `layers.distribution_python`."""
    machine.run("rm /opt/meshcron/bin/python* && /usr/bin/python3 -m venv --without-pip /opt/meshcron")


def allow_other_user(machine):
    machine.run("mkdir -p /etc/meshcron && cat >/etc/meshcron/meshcron.toml", stdin='run_as = ["nobody"]\n')


def add_jobs(machine):
    machine.run(ADD_JOBS)
    address = machine.machines.webhook.url.removeprefix("http://")
    machine.run(f"meshcron notify add phone json://{address}")


def status(machine):
    """The output of `meshcron status`; "" until the agent is ready."""
    done = machine.attempt("meshcron status 2>&1")
    return "" if done.returncode else done.stdout


def wait_for_spare(machine):
    wait_for(lambda: WARNING in status(machine), "an agent on the spare Python", 120)


def reboot_without_network(machine):
    """The machine reaches only the test's webhook, and pip finds no package until `restore_network`."""
    machine.run("sed -i s,/wheels,/unreachable, /etc/pip.conf")
    machine.power_off()
    machine.boot()


def restore_network(machine):
    machine.run("sed -i s,/unreachable,/wheels, /etc/pip.conf")


def check_apprise(machine):
    before = len(machine.machines.webhook.received())
    machine.run("meshcron notify test phone")
    assert len(machine.machines.webhook.received()) == before + 1


def check_jobs(machine):
    """A shell job, an HTTPS job, a secret, another user, Apprise and a calendar work."""
    output = machine.run("meshcron run shell --wait")
    assert "nobody has *** of length 9" in output
    machine.run(START_SITE)
    machine.run("meshcron run https --wait")
    machine.run("meshcron calendar set holidays -", stdin=CALENDAR)
    check_apprise(machine)


def remedy(machine):
    """What `meshcron doctor` advises about the spare Python."""
    report = machine.json("meshcron doctor --json || true")
    [finding] = [finding for finding in report["findings"] if WARNING in finding["message"]]
    assert finding["status"] == "warning"
    return finding["remedy"]


def check_frequent_job(machine):
    """The job "often" succeeds again, and has never failed. Its history may be full, but keeps failed runs."""

    def runs():
        return machine.json("meshcron history often -n 500 --json")

    def successes():
        return {run["id"] for run in runs() if run["status"] == "success"}

    before = successes()
    assert before
    wait_for(lambda: successes() - before, "a run of the new agent", 60)
    assert [run for run in runs() if run["status"] not in {"success", "armed", "running", "skipped"}] == []


def check_install_script(machine):
    """`scripts/install` ends the warning, while a job with two helper programs runs every two seconds."""
    machine.run("meshcron add often '@every 2s' --secret WORD --http https://127.0.0.1:8443/")
    restore_network(machine)
    assert WARNING not in machine.run("/src/scripts/install 2>&1", timeout=900)
    check_frequent_job(machine)
    assert WARNING not in machine.run("meshcron status 2>&1")
    check_apprise(machine)
