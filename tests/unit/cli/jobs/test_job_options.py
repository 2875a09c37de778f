"""The options of `add` and `set`: their help text, and their compatibility with the last release."""

from __future__ import annotations

import re
import shlex

import pytest
from msgspec.structs import replace

from meshcron.cli.jobs import job_options
from meshcron.domain.field_types import Group
from meshcron.domain.job_fields import ALL_FIELDS, FIELDS
from meshcron.formats.protocol import OLDEST
from tests.unit.cli.conftest import Reply, make_job, make_overview


@pytest.mark.parametrize("command", [("add", "new", "@daily"), ("set", "old")])
@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize("is_new", [False, True])
def test_the_cli_refuses_a_job_option_that_an_older_agent_would_ignore(
    cli, agent, monkeypatch, command, is_upgraded, is_new
):
    """An agent of the last release ignores job fields that it does not know, and would save the job without the
    setting. The CLI of the next build sends nothing, and says which machine needs an upgrade."""
    later = [replace(field, is_new=is_new) if field.key == "pause_after" else field for field in FIELDS]
    monkeypatch.setattr(job_options, "FIELDS", later)
    monkeypatch.setattr("meshcron.cli.base.options.PROTOCOL", OLDEST + 1)
    agent.jobs["old"] = make_job("old")
    agent.will_respond("GET", "/v1/", Reply(200, make_overview("nas", OLDEST + is_upgraded)))
    result = cli(*command, "--pause-after", "3", "--", "true")
    written = [request for request in agent.requests if request.method != "GET"]
    if is_upgraded or not is_new:
        assert (result.exit_code, [request.body["pause_after"] for request in written]) == (0, [3])
    else:
        assert (result.exit_code, written) == (2, [])
        assert "--pause-after needs a newer version of meshcron on nas" in result.stderr


def test_the_first_screen_of_help_is_enough_for_a_nightly_job(cli, agent):
    """The first example in the help of `add` is a working nightly job in local time on one machine, and its options
    are listed on the first screen."""
    screen = "\n".join(cli("add", "--help", env={"COLUMNS": "80"}).stdout.splitlines()[:40])
    example = next(line for line in screen.replace("\\\n", "").splitlines() if line.startswith("  meshcron add"))
    assert cli(*shlex.split(example)[1:], env={"TZ": "Europe/Berlin"}).exit_code == 0
    job = agent.jobs["backup"]
    assert (job["schedule"], job["timezone"], job["tags"]) == ("0 3 * * *", "Europe/Berlin", {"meshcron.host": "nas"})
    assert "minute hour day month weekday" in screen
    listed = re.findall(r"(?m)^  (--[\w-]+)", screen)
    assert (listed[:2], len(listed)) == (["--tz", "--on"], 10)


@pytest.mark.parametrize("command", ["add", "set"])
def test_help_lists_each_option_once_under_its_group(cli, command):
    """The ten most common options are listed first instead of in their groups. Options for monitors appear only in the
    help of `monitor add`."""
    found, title = {}, ""
    for line in cli(command, "--help").stdout.splitlines():
        title = line.removesuffix(":") if line[:1].isupper() else title
        if title != "Notes" and (option := re.match(r"  (--[\w-]+)", line)):
            assert option[1] not in found
            found[option[1]] = title
    assert list(found.values()).count("Options") == 10
    for field in ALL_FIELDS.values():
        if field.option and not field.required:
            expected = {None} if field.group is Group.MONITOR else {field.group, "Options"}
            assert found.get(field.flags[0].partition("/")[0]) in expected, field.key
    assert "--grace TIME" in cli("monitor", "add", "--help").stdout
