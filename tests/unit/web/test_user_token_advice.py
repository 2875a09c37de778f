"""The remedies that a user token gets are ones that it can carry out, or they say to ask an admin."""

from __future__ import annotations

import pytest

from tests.unit.api.api_client import Client
from tests.unit.api.samples import imported
from tests.unit.web.test_user_tokens import anna, port  # noqa: F401

JOB = {"name": "new", "schedule": "@daily"}


@pytest.mark.parametrize(
    ("fields", "remedy"),
    [
        ({"command": "true", "env": {"MAILTO": "anna@example.org"}}, "set new --owner-email anna@example.org"),
        ({"executor": "http", "executor_config": {"url": "https://example.org/?token=abc"}}, "curl --config FILE"),
    ],
)
def test_a_warning_names_no_command_of_an_admin(anna: Client, fields: dict[str, object], remedy: str) -> None:  # noqa: F811
    text = "\n".join(anna("POST", "/v1/jobs", JOB | fields).json["warnings"])
    assert (remedy in text, "notify add" in text, "secret set" in text) == (True, False, False)


def test_an_import_says_that_only_an_admin_can_add_the_receiver_for_mail(anna: Client) -> None:  # noqa: F811
    [line] = imported(anna, "@daily backup\n", user="anna")
    remedy = "set MAILTO to a full address, and have an admin add a mail receiver"
    assert f"anna loses cron's mail. To keep it, {remedy}" in line["remarks"]
