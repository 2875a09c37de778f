"""docs/getting-started.md works as it is written."""

import re

import pytest

from tests.integration.agent.real_agent import ROOT, wait_for

pytestmark = [pytest.mark.systemd, pytest.mark.named]


def test_tutorial_commands_produce_a_backup_and_an_alert(machines):
    """The test runs the commands of `docs/getting-started.md` on two machines. Both must get a backup file, and an
    alert must arrive."""
    first, second = machines.add_with_package(), machines.add_with_package()
    page, output = (ROOT / "docs/getting-started.md").read_text(), ""
    # Two changes: the package is preinstalled (test_install.py covers the install script), and a webhook replaces the
    # email receiver.
    for block in re.findall(r"^```bash\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        script = block.replace("scripts/install", "/opt/meshcron/bin/meshcron install")
        script = re.sub(r"me@example.org --server \S+", machines.webhook.url, script)
        if "rm alert-test" in script:
            wait_for(lambda: "alert-test" in str(machines.webhook.received()), "the alert", 60)
        if "--invite -" in script:
            second.run(script, stdin=output.rsplit(maxsplit=1)[-1])
        else:
            output = first.run(f"set -e\n{script}")
    for machine in (first, second):
        assert "etc/passwd" in machine.run("tar -tzf /var/backups/etc-*.tar.gz")
    assert "machine_down" in second.json("meshcron notify ls --json")[0]["on"]
