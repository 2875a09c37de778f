"""A Django site that keeps its jobs with django-dkron. test_later_clients.py runs it.

The variables AGENT_URL and AGENT_TOKEN name the agent. The site prints the agent's jobs after each step.
"""

from __future__ import annotations

import base64
import json
import os

import django
from django.conf import settings
from django.core.management import call_command


def main() -> None:
    settings.configure(
        INSTALLED_APPS=["dkron"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        MIGRATION_MODULES={"dkron": None},  # its migrations need another app
        DKRON_URL=os.environ["AGENT_URL"],
        DKRON_API_AUTH=base64.b64encode(f"django:{os.environ['AGENT_TOKEN']}".encode()).decode(),
        DKRON_PATH="/",
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
    from dkron import models, utils

    def show() -> None:
        print(json.dumps([[job["command"], job["parent_job"], job["disabled"]] for job in utils._get("jobs").json()]))

    def resync() -> None:
        assert [error for _, _, error in utils.resync_jobs() if error] == []
        show()

    parent = models.Job.objects.create(name="a", schedule="0 30 4 29 2 *", command="echo a")
    child = models.Job.objects.create(name="b", schedule="@parent a", command="echo b", use_shell=True)
    resync()

    child.schedule, child.command, child.enabled = "@manually", "echo other", False
    child.save()
    utils.sync_job(child, job_update=None)  # reads the job, changes it, and sends all of it back
    show()

    parent.delete()
    resync()

    settings.DKRON_JOB_LABEL = "nobody"  # no agent has this tag: there is no manage.py to run
    name, _ = utils.run_async("check")
    assert utils._get(f"jobs/{name}").json()["metadata"] == {"temp": "true"}
    call_command("cleanup_dkron", days=-1, verbosity=0)
    utils.delete_job(child)
    show()


if __name__ == "__main__":
    main()
