"""A crontab in a temporary spool, with the real commands, API, reader and watch. The catalog's pause is imitated."""

import asyncio
from types import SimpleNamespace

from click.testing import CliRunner
from msgspec.structs import asdict

from meshcron import crontab_files
from meshcron.cli.files import crontabs, take_over
from meshcron.cli.root import root
from meshcron.domain.crontab_link import link_of, paused_by_crontab
from meshcron.runtime.crontabs import watch
from meshcron.runtime.crontabs.calls import CrontabCalls
from meshcron.runtime.processes.host import crontabs as reader
from tests.unit.api.api_fake import NODE_ID


class Stage:
    """The crontab of root on agent1."""

    def __init__(self, admin, cluster, directory, monkeypatch):
        self.admin, self.cluster, self.file = admin, cluster, directory / "root"
        self.file.write_text("")
        monkeypatch.setattr(crontab_files, "SPOOLS", (str(directory),))
        monkeypatch.setattr(crontabs, "SPOOLS", (str(directory),))
        monkeypatch.setattr(crontabs, "_crontab", self._program)
        monkeypatch.setattr(crontabs, "BEFORE_MINUTE_SECONDS", -crontabs.AFTER_MINUTE_SECONDS)
        monkeypatch.setattr(take_over, "time", SimpleNamespace(time=lambda: 0))
        monkeypatch.setattr(reader, "SAVING_SECONDS", 0)
        monkeypatch.setattr(watch, "system_files", list)
        monkeypatch.setattr(watch, "os", SimpleNamespace(geteuid=lambda: 0))
        member = SimpleNamespace(name="agent1", node_id=NODE_ID)
        known = SimpleNamespace(profile=lambda: member, member=lambda _: member)
        agent = SimpleNamespace(known=known, roster=lambda: [member], is_replica=True)
        agent.state, agent.standalone = SimpleNamespace(jobs=cluster.views), SimpleNamespace(holds={})
        calls = CrontabCalls(agent, None)
        cluster.active_lines = calls.active_lines
        self.watch = watch.CrontabWatch(calls.claims)

    def _program(self, args, given, _code):
        if "-l" in args:
            return self.file.read_bytes()
        self.save(given.decode())
        return b""

    @property
    def text(self):
        return self.file.read_text()

    def save(self, text):
        (new := self.file.with_name(".new")).write_text(text)
        new.replace(self.file)

    def edit(self, old, new):
        assert old in self.text
        self.save(self.text.replace(old, new))

    def run(self, *args, code=0, typed=None):
        env = {"MESHCRON_URL": f"http://127.0.0.1:{self.admin.port}", "MESHCRON_TOKEN": self.admin.token}
        result = CliRunner().invoke(root, args, input=typed, env=env, prog_name="meshcron")
        assert code is None or result.exit_code == code, result.output
        assert "internal error" not in result.output
        return result.output

    def import_(self, *options, code=0):
        return self.run("import", "crontab", "--user", "root", "--dialect", "debian", "--yes", *options, code=code)

    def take_over(self, text=None, code=0):
        if text is not None:
            self.save(text)
        return self.import_("--take-over", code=code)

    @property
    def jobs(self):
        return {name: view.job for name, view in self.cluster.views.items()}

    def minute(self):
        """Let the agent look at the crontab, and all jobs become due. Returns the jobs that start."""
        asyncio.run(self.watch.check())
        started = []
        for job in self.jobs.values():
            if not (job.disabled or job.paused_until):
                if cause := (link := link_of(job)) and reader.CrontabReader().why_stopped(link):
                    self.cluster.add_job(**asdict(paused_by_crontab(job, cause)))
                else:
                    started.append(job)
        return started
