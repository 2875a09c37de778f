"""The import reads the crontab of the selected user."""

import os
import pwd

import pytest

from meshcron.cli.files import crontabs


@pytest.mark.parametrize("variable", ["LOGNAME", "USER", "LNAME", "USERNAME"])
def test_the_user_of_a_crontab_is_that_of_the_uid_and_not_of_a_variable(monkeypatch, variable):
    """`su` without a dash keeps the variables of the previous user."""
    monkeypatch.setattr(crontabs, "_saved", lambda place: b"@daily x\n")
    monkeypatch.delenv("LOGNAME", raising=False)
    monkeypatch.delenv("USER", raising=False)
    monkeypatch.setenv(variable, "anna")

    def found(file, user):
        [crontab] = crontabs.on_this_machine(file, user, system=False, agent="one", zone="UTC")
        return crontab.place, crontab.user

    own = pwd.getpwuid(os.getuid()).pw_name
    assert [found(None, None), found("copy", None), found(None, "anna")] == [
        ("crontab -l", own),
        ("copy", own),
        ("crontab -l -u anna", "anna"),
    ]
