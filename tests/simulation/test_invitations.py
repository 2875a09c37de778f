"""Invitations in the replicated state."""

from meshcron.domain import commands
from meshcron.domain.invitations import Invitation, Use, invitation_of
from meshcron.errors import Conflict, NotFound
from tests.simulation.scenes import ask, formed_cluster, led
from tests.unit.core.lab import Lab

INVITATION = Invitation(credential="ab" * 32, fingerprint="f", uses=1, created_wall_us=0, expires_wall_us=100)


def use(world, name, wall_us=1):
    return ask(world, commands.UseInvitation(INVITATION.id, Use(name, f"key of {name}", wall_us)))


def test_a_used_invitation_stays_used_after_a_leader_change():
    """An invitation for one machine is used, and then the leader crashes. The new leader refuses a second machine that
    presents the same invitation."""
    world = formed_cluster(3)
    ask(world, commands.PutResource(INVITATION.resource))
    # Storing the invitation does not mark the cluster as in use.
    assert led(world).agent.state.unused
    # Refused attempts do not use up the invitation.
    assert "has expired" in use(world, "late", 100).why
    assert "already has a machine" in use(world, world.hosts[0].name).why
    assert invitation_of(use(world, "first")).used_by == (Use("first", "key of first", 1),)
    led(world).crash()
    world.run_for(5)
    assert "already been used" in use(world, "second").why
    assert isinstance(use(world, "first"), Conflict)  # no second use, and no second audit record
    ask(world, commands.DeleteResource("invitation", INVITATION.id))
    assert isinstance(use(world, "first"), NotFound)


def test_a_new_invitation_removes_the_expired_ones():
    world = formed_cluster(4)
    for digits, created_us in (("aa", 0), ("bb", 99), ("cc", 100)):
        limits = {"uses": 1, "created_wall_us": created_us, "expires_wall_us": created_us + 100}
        ask(world, commands.PutResource(Invitation(credential=digits, fingerprint="f", **limits).resource))
    world.run_for(1)
    leader = led(world)
    assert [name for _, name in leader.agent.state.resources] == ["bb", "cc"]
    assert [key[-2:] for key in leader.disk.load().meta if "invitation" in key] == ["bb", "cc"]


def test_a_recovery_removes_all_invitations():
    lab = Lab().start()
    lab.ask(commands.PutResource(INVITATION.resource))
    assert list(lab.crash().start().agent.state.resources) == [("invitation", INVITATION.id)]
    assert lab.crash().start(recovering=True).agent.state.resources == {}
    assert lab.crash().start().agent.state.resources == {}
