"""Invitations with real agents and real gates, without mDNS."""

from __future__ import annotations

import asyncio
import base64
import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq
from msgspec.structs import replace
from zmq.utils import z85

from meshcron import config_loader
from meshcron.errors import StartRefused
from meshcron.formats.invitation_code import InvitationCode, parse_code
from meshcron.formats.messages import Endpoint, Granted, Hello, Profile, Redeem
from meshcron.formats.protocol import OLDEST, PROTOCOL
from meshcron.net.join_connection import JoinConnection
from meshcron.net.keys import CurvePair, curve_pair_of, new_curve_pair, raw_key, read_key
from meshcron.net.redeem import InvitedClient
from meshcron.net.sockets.curve import LAN
from meshcron.runtime.invitations import newcomer
from meshcron.runtime.invitations.redemption import Redemption
from meshcron.vault import Locked, open_sealed
from tests.integration.agent.real_agent import RealAgent, contents, meshcron, wait_for
from tests.integration.mesh.real_cluster import SHORT_TIMERS

pytestmark = pytest.mark.slow


def agent_named(directory: Path, *flags: str) -> RealAgent:
    agent = RealAgent(directory, "--name", directory.name, "--log-level", "debug", *flags)
    agent.module = SHORT_TIMERS
    return agent


@pytest.fixture(scope="module")
def inviter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealAgent]:
    agent = agent_named(tmp_path_factory.mktemp("invitations") / "inviter")
    agent.start()
    yield agent
    agent.kill()


@pytest.fixture
def other(tmp_path: Path) -> Iterator[RealAgent]:
    """A second agent, not started yet."""
    agent = agent_named(tmp_path / f"other-{tmp_path.name[-12:]}")
    yield agent
    if agent.running:
        agent.kill()


def invite(agent: RealAgent, **limits: object) -> tuple[str, InvitationCode]:
    made = agent.call("POST", "/v1/invitations", limits)
    return made["id"], parse_code(made["code"])


def used_by(agent: RealAgent, id_: str) -> list[str]:
    return next(list(one["used_by"]) for one in agent.call("GET", "/v1/invitations") if one["id"] == id_)


def members(agent: RealAgent) -> list[str]:
    return [one["Name"] for one in agent.call("GET", "/v1/members")]


def redeem(code: InvitationCode, pair: CurvePair, name: str = "new") -> Granted:
    return asyncio.run(Redemption.of(code, Redeem(name, pair.public.decode(), PROTOCOL)).run(code.gates))


def decrypted_key(granted: Granted, pair: CurvePair) -> str:
    return open_sealed(raw_key(pair.secret.decode()), granted.sealed_key)


def accept(agent: RealAgent, code: InvitationCode, **environment: str) -> None:
    settings = config_loader.load({"data_dir": str(agent.directory), "name": agent.directory.name}, {}, [])
    newcomer.accept(settings, environment, code)


def test_only_the_machine_that_used_an_invitation_can_redeem_it_again(inviter: RealAgent) -> None:
    """A machine may repeat its request, because the response can be lost. Another machine is refused, and cannot
    decrypt the response meant for the first."""
    (id_, code), ours, theirs = invite(inviter), new_curve_pair(), new_curve_pair()
    key = read_key(inviter.directory / "cluster.key").text
    assert [decrypted_key(redeem(code, ours), ours) for _ in range(2)] == [key, key]
    with pytest.raises(StartRefused, match="already been used"):
        redeem(code, theirs)
    with pytest.raises(Locked):
        decrypted_key(redeem(code, ours), theirs)
    audit = [one["action"] for one in inviter.call("GET", f"/v1/audit?name={id_}")]
    assert (used_by(inviter, id_), audit) == (["new"], ["invitation.use", "invitation.create"])


def test_concurrent_requests_cannot_exceed_the_uses_of_an_invitation(inviter: RealAgent) -> None:
    id_, code = invite(inviter, uses=2)
    requests = [Redeem(f"n{number}", new_curve_pair().public.decode(), PROTOCOL) for number in range(5)]

    async def all_at_once() -> list[Granted | BaseException]:
        return await asyncio.gather(
            *(Redemption.of(code, one).run(code.gates) for one in requests), return_exceptions=True
        )

    responses = zip(requests, asyncio.run(all_at_once()), strict=True)
    granted = [request.name for request, response in responses if isinstance(response, Granted)]
    assert len(granted) == 2
    assert granted == sorted(used_by(inviter, id_))


def test_expired_revoked_and_altered_invitation_codes_get_no_key(inviter: RealAgent) -> None:
    (revoked_id, revoked), (valid_id, valid), pair = invite(inviter), invite(inviter), new_curve_pair()
    _, expired = invite(inviter, expires_in="1s")
    redeem(revoked, pair)
    inviter.call("DELETE", f"/v1/invitations/{revoked_id}")
    for code in (revoked, replace(valid, cluster_tag=b"else")):
        with pytest.raises(StartRefused, match="does not accept this invitation"):
            redeem(code, pair)
    with pytest.raises(StartRefused, match="has expired"):  # each rejection above takes three seconds
        redeem(expired, pair)
    assert used_by(inviter, valid_id) == []


def test_a_refused_request_does_not_use_up_an_invitation(inviter: RealAgent) -> None:
    (id_, code), good = invite(inviter), Redeem("new", new_curve_pair().public.decode(), PROTOCOL)
    refusals = {
        replace(good, name="inviter"): 'already has a machine named "inviter"',
        replace(good, name="a\nb"): "not valid",
        replace(good, name=""): "not valid",
        replace(good, name="x" * 129): "not valid",
        replace(good, public_key="0" * 40): "not valid",
        replace(good, public_key="#" * 40): "not valid",
        replace(good, public_key="\u20ac" * 40): "not valid",
        replace(good, public_key="short"): "not valid",
        replace(good, protocol=OLDEST - 1): "upgrade meshcron",
        replace(good, ledger="etcd"): "remove its `ledger` setting",
    }
    for request, reason in refusals.items():
        with pytest.raises(StartRefused, match=reason):
            asyncio.run(Redemption.of(code, request).run(code.gates))
    assert used_by(inviter, id_) == []


def test_an_invitation_cannot_be_used_in_place_of_the_cluster_key_to_join(inviter: RealAgent) -> None:
    """An invitation only allows a machine to fetch the cluster key. Here a machine skips that step, and authenticates
    its join request with the invitation. The request is dropped, and no member is added."""
    _, code = invite(inviter)
    pair, (gate,) = curve_pair_of(code.credential), code.gates
    profile = Profile(
        node_id="9" * 32,
        name="shortcut",
        public_key=pair.public.decode(),
        endpoint=Endpoint("127.0.0.1", 0, 0, 0),
        tags={},
        facts={},
        incarnation=1,
        protocol=PROTOCOL,
    )

    def ignored() -> list[bytes]:
        lines = inviter.client("GET", "/metrics").body.splitlines()
        return [line for line in lines if b'"gate"' in line and b'"uninvited"' in line]

    async def send_join_request() -> None:
        before = ignored()
        with zmq.Context() as context:
            connection = JoinConnection(context, pair, z85.encode(code.gate_key), LAN)
            asking = asyncio.create_task(connection.ask(*gate, Hello(profile, "", 0)))
            await asyncio.to_thread(wait_for, lambda: ignored() != before, "the gate to drop the Hello")
            assert asking.cancel()
            await asyncio.wait([asking])

    asyncio.run(send_join_request())
    assert "shortcut" not in members(inviter)


def test_the_invitation_code_is_in_neither_the_database_nor_the_log(inviter: RealAgent) -> None:
    _, code = invite(inviter)
    redeem(code, new_curve_pair())
    stored = inviter.log.encode() + b"".join(file.read_bytes() for file in inviter.directory.glob("database*"))
    assert b"invitation.use" in stored
    for secret in (code.secret, code.credential):
        assert not [one for one in (secret, secret.hex().encode(), base64.b64encode(secret)) if one in stored]
    assert code.text.encode() not in stored


def test_an_invited_machine_joins_the_cluster_and_can_then_invite_another(inviter: RealAgent, other: RealAgent) -> None:
    """A machine gives up its own unused cluster, and joins another by invitation. It then invites a third machine.
    Because it is not the leader, it redirects that machine to the leader."""
    other.start()
    own_key = read_key(other.directory / "cluster.key")
    line = meshcron("invite", "--data-dir", inviter.directory).stdout
    join = ("join", line, "--data-dir", other.directory, "--name", other.directory.name)
    # Joining is refused while the agent runs, or while MESHCRON_KEY holds the old key.
    assert "stop it first" in meshcron(*join).stderr
    other.stop()
    with pytest.raises(StartRefused, match="MESHCRON_KEY contains the key of another cluster"):
        accept(other, parse_code(line), MESHCRON_KEY=own_key.text)
    assert json.loads(meshcron(*join, "--json").stdout) == {"name": other.directory.name, "member": False}
    # The old cluster key is quarantined.
    assert [read_key(file) for file in other.directory.glob("set-aside-*/cluster.key")] == [own_key]
    accept(other, parse_code(line))  # repeated before the first start
    other.start()
    wait_for(lambda: other.directory.name in members(inviter), "the second member")
    wait_for(lambda: other.client("GET", "/v1/members").status == 200, "the second member's token")

    _, code = invite(other)  # forwarded to the leader
    redemption = Redemption.of(code, Redeem("third", new_curve_pair().public.decode(), PROTOCOL))
    assert isinstance(asyncio.run(redemption.run([("127.0.0.1", other.record["gate_port"])])), Granted)
    assert redemption.gates[1:] == [("127.0.0.1", inviter.record["gate_port"])]
    assert other.client("POST", "/v1/leave", {}).status == 202
    wait_for(lambda: other.directory.name not in members(inviter), "the second member to leave")


def test_an_invitation_does_not_replace_a_cluster_that_has_jobs(inviter: RealAgent, other: RealAgent) -> None:
    other.start()
    other.add("mine")
    other.stop()
    (id_, code), before = invite(inviter), contents(other.directory)
    with pytest.raises(StartRefused, match=r"in use \(it has jobs\)"):
        accept(other, code)
    after = contents(other.directory)
    assert [after[name] for name in ("cluster.key", "node.json")] == [before["cluster.key"], before["node.json"]]
    assert used_by(inviter, id_) == []


def test_a_key_rotation_invalidates_existing_invitations(other: RealAgent) -> None:
    """An invitation that was created before a key rotation is refused afterwards. An invitation that is created after
    the rotation works, and returns the new cluster key."""
    other.start()
    _, code = invite(other)
    assert meshcron("key", "rotate", "--data-dir", other.directory).returncode == 0
    assert [one["state"] for one in other.call("GET", "/v1/invitations")] == ["key_changed"]
    (_, later), pair = invite(other), new_curve_pair()
    assert decrypted_key(redeem(later, pair), pair) == read_key(other.directory / "cluster.key").text
    # The old invitation is refused even if its user knows the gate's new public key.
    client = InvitedClient(curve_pair_of(code.credential), z85.encode(later.gate_key))
    redemption = Redemption(client, Redeem("new", new_curve_pair().public.decode(), PROTOCOL))
    with pytest.raises(StartRefused, match="the cluster key has changed"):
        asyncio.run(redemption.run(code.gates))


def test_an_invited_agent_waits_for_its_cluster(inviter: RealAgent, other: RealAgent) -> None:
    """While the inviter does not respond, an invited agent keeps looking. It does not create its own cluster after the
    usual two seconds."""
    accept(other, invite(inviter)[1])
    assert inviter.process is not None
    inviter.process.send_signal(signal.SIGSTOP)
    try:
        other.start()
        time.sleep(2.5)
        assert "looking for a cluster" in other.client("GET", "/ready").json["message"]
    finally:
        other.kill()
        inviter.process.send_signal(signal.SIGCONT)


def joined(inviter: RealAgent, other: RealAgent) -> str:
    """Start an invited agent, and return its node ID when it is ready."""
    other.start()
    wait_for(lambda: other.client("GET", "/v1/members").status == other.client("GET", "/ready").status == 200, "a join")
    return next(str(one["id"]) for one in inviter.call("GET", "/v1/members") if one["Name"] == other.directory.name)


@pytest.mark.parametrize(("voter", "rotates"), [("auto", False), ("never", False), ("auto", True)])
def test_join_keeps_a_member_and_adds_a_removed_machine_again(
    other: RealAgent, tmp_path: Path, voter: str, rotates: bool
) -> None:
    """The machine is off during its removal, so only the cluster knows of it. It needs a valid invitation to return,
    although it may still have the key. With `rotates`, the key changes each time that the machine is off."""
    inviter = agent_named(tmp_path / "inviter")
    other.flags += ("--voter", voter)

    def join() -> str:
        if rotates:
            assert meshcron("key", "rotate", "--yes", "--data-dir", inviter.directory).returncode == 0
        flags = ("--data-dir", other.directory, "--name", other.directory.name)
        done = meshcron("join", invite(inviter)[1].text, *flags, MESHCRON_VOTER=voter)
        assert done.returncode == 0, done.stderr
        return done.stderr

    inviter.start()
    try:
        inviter.add("mine")
        id_, used = invite(inviter)
        accept(other, used)
        first = joined(inviter, other)
        inviter.call("DELETE", f"/v1/invitations/{id_}")
        other.stop()
        assert (join(), joined(inviter, other)) == ("", first)

        other.stop()
        assert inviter.client("DELETE", f"/v1/members/{other.directory.name}").status == 202
        wait_for(lambda: members(inviter) == ["inviter"], "the removal")
        if not rotates:
            with pytest.raises(StartRefused, match="does not accept this invitation"):
                accept(other, used)
        assert list(other.directory.glob("set-aside*")) == []
        assert "had been removed from the cluster, so it joins as a new member" in join()
        assert joined(inviter, other) != first
        assert members(inviter) == ["inviter", other.directory.name]
    finally:
        inviter.kill()
