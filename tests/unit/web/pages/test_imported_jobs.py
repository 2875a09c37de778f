"""The job form keeps the shell and the line of a job from a crontab."""

from __future__ import annotations

import pytest

from tests.unit.web.job_form import HIDDEN, fields
from tests.unit.web.reading import page, words

PASTED = {"crontab": "SHELL=/bin/bash\n0 3 * * * tidy", "agent": "agent1", "user": "root"}

EDIT = "/ui/jobs/tidy-agent1/edit"


def plan(browser):
    return browser.send("/ui/import", **PASTED).body.decode()


def save(browser, path, **typed):
    assert browser.post(path, **fields(page(browser, path)) | typed).status == 303


@pytest.fixture(autouse=True)
def _imported(admin):
    admin.post("/ui/import", **PASTED | dict(HIDDEN.findall(plan(admin))) | {"do": "add"})


@pytest.mark.parametrize(
    ("typed", "command", "shell"),
    [
        ({"command": "rm -f $DIR/*.old"}, "/bin/bash -c 'rm -f $DIR/*.old'", False),
        ({"command": "cd /srv\r\ntidy"}, "/bin/bash -c 'cd /srv\ntidy'", False),
        ({"command": "/bin/bash -c 'tidy *'"}, "/bin/bash -c 'tidy *'", False),
        ({"command": "/bin/bash -c tidy >log"}, "/bin/bash -c '/bin/bash -c tidy >log'", False),
        ({"command": "#!/usr/bin/perl\r\n1"}, "#!/usr/bin/perl\n1", True),
        ({"command": "tidy *", "shell": "true"}, "tidy *", True),
        ({"schedule": "0 5 * * *"}, "/bin/bash -c tidy", False),
    ],
)
def test_an_edited_job_keeps_the_shell_and_the_line_of_its_crontab(admin, cluster, typed, command, shell):
    save(admin, EDIT, **typed)
    job = cluster.views["tidy-agent1"].job
    assert (job.command, job.shell) == (command, shell)
    assert "Already imported as tidy-agent1" in words(plan(admin))


def test_a_copy_keeps_the_shell_but_does_not_replace_the_line(admin, cluster):
    save(admin, "/ui/new?from=tidy-agent1", name="copy", command="ls *")
    job = cluster.views["copy"].job
    assert (job.command, job.metadata) == ("/bin/bash -c 'ls *'", None)
