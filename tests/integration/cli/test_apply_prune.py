"""Which jobs `meshcron apply` owns, and which `--prune` deletes, tested against the real API."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cli.real_api import Cli, api, cli, data  # noqa: F401

PRUNE = ("--prune", "--yes")


class Cluster:
    """A cluster with the added jobs `backup` and `report`, and the imported job `tidy`."""

    def __init__(self, run: Cli, file: Path) -> None:
        self.run, self.file = run, file
        run("add", "backup", "0 3 * * *", "--one", "--", "dump")
        run("add", "report", "@manually", "--one", "--", "send")
        tidy = {"name": "tidy", "schedule": "@daily", "command": "clean"}
        run("apply", "-", "--source", "crontab", typed=json.dumps(tidy))

    def export(self, *options: str) -> str:
        return self.run("export", "backup", "report", "tidy", *options).stdout

    def apply(self, text: str, *options: str, code: int = 0) -> str:
        self.file.write_text(text)
        return self.run("apply", str(self.file), *options, code=code).output

    def names(self) -> list[str]:
        return [job["name"] for job in data(self.run("export", "--json"))["jobs"] if job["name"] != "bench_job"]


@pytest.fixture
def cluster(cli: Cli, tmp_path: Path) -> Iterator[Cluster]:  # noqa: F811
    yield (made := Cluster(cli, tmp_path / "jobs.yaml"))
    for name in made.names()[::-1]:
        cli("rm", name)


def renamed_and_shortened(text: str) -> str:
    return text.replace("backup", "nightly").partition("\n- name: tidy")[0]


def test_apply_owns_the_unchanged_jobs_of_a_file(cluster: Cluster) -> None:
    text = cluster.export().partition("\n")[2]
    assert "become the owner of these jobs" in cluster.apply(text, "--dry-run")
    assert cluster.apply(text).endswith("later: backup, report, tidy\n3 unchanged\n")
    assert cluster.apply(text) == "3 unchanged\n"
    cluster.apply(renamed_and_shortened(text), *PRUNE)
    assert cluster.names() == ["nightly", "report"]


def test_the_first_prune_deletes_the_jobs_that_were_removed_from_an_export(cluster: Cluster) -> None:
    text = renamed_and_shortened(cluster.export())
    assert "1 created, 2 deleted, 1 unchanged" in cluster.apply(text, "--prune", "--dry-run")
    assert cluster.names() == ["backup", "report", "tidy"]
    cluster.apply(text, *PRUNE)
    assert cluster.names() == ["nightly", "report"]


def test_a_child_is_deleted_before_its_parent_whoever_owns_them(cluster: Cluster) -> None:
    cluster.apply("name: report\ncommand: send\nparent_jobs: [backup]\n")
    cluster.run("set", "tidy", "--parent", "report")
    cluster.apply(json.dumps(json.loads(cluster.export("--json")) | {"jobs": []}), *PRUNE)
    assert cluster.names() == []


def test_a_job_that_was_changed_added_or_taken_since_the_export_is_kept(cluster: Cluster) -> None:
    text = cluster.export()
    cluster.apply(text[text.index("- name: tidy") :], "--source", "theirs")
    cluster.run("set", "backup", "--retries", "2")
    cluster.run("add", "later", "@manually", "--one", "--", "true")
    output = cluster.apply(renamed_and_shortened(text), *PRUNE)
    assert cluster.names() == ["backup", "later", "nightly", "report", "tidy"]
    assert "apply does not own them: backup, bench_job, later." in output


def test_an_empty_file_deletes_nothing(cluster: Cluster) -> None:
    cluster.apply(cluster.export())
    assert "write jobs: []" in cluster.apply("", *PRUNE, code=2)
    assert cluster.names() == ["backup", "report", "tidy"]
    cluster.apply("jobs: []", *PRUNE)
    assert cluster.names() == []


def test_a_directory_that_has_become_a_link_keeps_its_jobs(cluster: Cluster, tmp_path: Path) -> None:
    (db := tmp_path / "jobs" / "db").mkdir(parents=True)
    (db / "all.yaml").write_text(cluster.export())
    (db.parent / "none.yaml").write_text("jobs: []")
    cluster.run("apply", str(db.parent))
    db.symlink_to(db.rename(tmp_path / "shared"))
    assert cluster.run("apply", str(db.parent), *PRUNE).stdout == "3 unchanged\n"
    (tmp_path / "shared").rename(tmp_path / "moved")
    assert "db: cannot be read" in cluster.run("apply", str(db.parent), *PRUNE, code=2).stderr
    assert cluster.names() == ["backup", "report", "tidy"]


@pytest.mark.parametrize("is_owned", [False, True])
def test_a_rename_without_prune_is_refused(cluster: Cluster, is_owned: bool) -> None:
    text = renamed_and_shortened(exported := cluster.export())
    if is_owned:
        cluster.apply(exported)
    for options in ((), ("--dry-run",)):
        assert "nightly: name: does the same as backup" in cluster.apply(text, *options, code=2)
    assert cluster.names() == ["backup", "report", "tidy"]
    assert cluster.apply(text, "--prune").count("without confirmation") == 1
    cluster.apply(text.replace("nightly", "daily"), *PRUNE)
    assert cluster.names() == ["daily", "report"]


def test_equal_jobs_are_accepted_in_one_apply_even_if_it_takes_several_requests(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshcron.cli.files.apply.SENT_JOBS_MAX", 1)
    monkeypatch.setattr("meshcron.cli.files.apply.KEPT_MAX", 1)
    jobs = [{"name": name, "schedule": "@daily", "command": "sync $MESHCRON_JOB"} for name in ("x", "y", "z")]
    assert cluster.apply(json.dumps(jobs[:2])).endswith("2 created\n")
    assert "z: name: does the same as y" in cluster.apply(json.dumps(jobs[::2]), code=2)
    assert cluster.apply(json.dumps(jobs)).endswith("1 created, 2 unchanged\n")
