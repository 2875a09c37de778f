"""The verdict on a cluster."""

import pytest

from meshcron.domain.diagnosis import MachineReport
from meshcron.domain.quorum import verdict_on


def machine(name, **fields):
    return MachineReport(id=name, name=name, **fields)


@pytest.mark.parametrize(
    ("fields", "asleep", "missing"),
    [
        ({}, [], ["b"]),
        ({"sometimes_offline": True}, ["b"], []),
        ({"sometimes_offline": True, "voter": True}, ["b"], ["b"]),
        ({"sometimes_offline": True, "refused": True}, [], ["b"]),
    ],
)
def test_a_machine_may_sleep_unless_it_votes_or_was_refused(fields, asleep, missing):
    verdict = verdict_on([machine("a", voter=True), machine("b", online=False, **fields)], on_etcd=False)
    assert (verdict.online, verdict.asleep, verdict.missing) == (1, asleep, missing)


@pytest.mark.parametrize(
    ("online", "on_etcd", "has_broken_link", "losses"),
    [(5, False, False, 2), (4, False, False, 1), (2, False, False, -1), (2, True, False, 1), (5, False, True, 0)],
)
def test_the_losses_that_five_voters_tolerate(online, on_etcd, has_broken_link, losses):
    voters = [machine(str(at), voter=True, online=at < online) for at in range(5)]
    assert verdict_on(voters, on_etcd=on_etcd, has_broken_link=has_broken_link).tolerated_losses == losses
