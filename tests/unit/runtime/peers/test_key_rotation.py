"""The steps of a rotation, with real keys and files. tests/integration/mesh/test_key_rotation.py has real agents."""

from __future__ import annotations

import asyncio
import functools
import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.domain.model import Member
from meshcron.domain.notices import Receiver
from meshcron.domain.rotation import rotation_of
from meshcron.errors import Conflict, NoLeader, PreconditionFailed
from meshcron.formats.messages import Call, Hello, Run
from meshcron.net.keys import FoundKey, read_key
from meshcron.runtime.credentials import new_identity, new_key
from meshcron.runtime.peers.key_files import KeyFiles
from meshcron.runtime.peers.key_rotation import KeyRotation
from meshcron.runtime.tasks import Tasks
from meshcron.service.cluster_views import ALIVE, FAILED
from meshcron.service.keyring import Keyring, LockedReceiver
from meshcron.vault import LABEL, Vault
from tests.unit.runtime.mesh_stage import unopened_mesh

OLD = new_key()
HOOK = Receiver(kind="webhook", to="https://example.org/hunter2")


class Cluster:
    """The members `a` and `b`, and the worker `w`. They share the committed state; the worker cannot read it."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.identities = {name: new_identity() for name in "abw"}
        self.members = {
            name: Member(node_id=one.node_id, name=name, number=0, public_key=one.public_key, can_vote=name != "w")
            for name, one in self.identities.items()
        }
        self.stored = {}
        self.catalog = SimpleNamespace(tokens=list)
        self.writes_left = 100
        self.calls = []
        self.running = {}
        self.tasks = Tasks()
        for name in self.members:
            (root / name).mkdir()
            (root / name / "cluster.key").write_text(OLD.text)
            self.start(name)

    def key(self, name):
        return read_key(self.root / name / "cluster.key")

    def start(self, name, etcd=None):
        files = KeyFiles(FoundKey(self.key(name), str(self.root / name / "cluster.key")), self.root / name)
        vault = Vault(self.key(name).derive(LABEL), [old.derive(LABEL) for old in files.old_keys()])
        beat = SimpleNamespace(profile=SimpleNamespace(incarnation=1))
        agent = SimpleNamespace(
            leading=True,
            state=SimpleNamespace(resources={} if name == "w" else self.stored, members=self.members),
            ring=SimpleNamespace(beat_of=lambda _: beat, failed=frozenset()),
            can_vote=lambda node_id: any(one.node_id == node_id and one.can_vote for one in self.members.values()),
        )
        self.running[name] = KeyRotation(
            agent=agent,
            identity=self.identities[name],
            files=files,
            service=self,
            keyring=Keyring(self, vault),
            calls=SimpleNamespace(ask=lambda to, *call: self.call(name, to, call[-1])),
            tasks=self.tasks,
            use=lambda _: None,
            etcd=etcd,
        )
        return self.running[name]

    async def call(self, sender, node_id, body):
        name = next(name for name, one in self.identities.items() if one.node_id == node_id)
        self.calls.append((name, body))
        call = Call(call_id="1", method="KEY", path="", headers={}, payload=(body,) if body else ())
        return await self.running[name].answer(self.identities[sender].node_id, call)

    def resources(self, kind):
        return [one for one in self.stored.values() if one.kind == kind]

    async def write(self, _kind, command):
        if not self.writes_left:
            raise NoLeader("the leader crashed")
        self.writes_left -= 1
        place = command.resource.kind, command.resource.name
        if command.replaces not in (None, self.stored.get(place)):
            raise PreconditionFailed("changed")
        self.stored[place] = command.resource
        return command.resource

    def keyring(self, key):
        return Keyring(self, Vault(key.derive(LABEL)))

    async def lead(self, name):
        """Run one round of the leader's rotation work."""
        watching = asyncio.create_task(self.running[name].watch())
        for _ in range(2):  # it may have to switch first
            await asyncio.sleep(0)
            await asyncio.gather(*self.tasks._running)
            for _ in range(5):
                await asyncio.sleep(0)
        await asyncio.gather(*self.tasks._running)
        watching.cancel()


def on_a_loop(test):
    return functools.wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return Cluster(tmp_path)


@on_a_loop
async def test_after_a_key_rotation_only_the_new_cluster_key_decrypts_the_secrets(cluster: Cluster) -> None:
    before = await cluster.keyring(OLD).encrypted("ops", HOOK)
    fingerprint = await cluster.running["a"].rotate(OLD.fingerprint, "me")
    await cluster.lead("a")
    new = cluster.key("a")
    assert [cluster.key(name).fingerprint for name in "abw"] == [fingerprint] * 3
    assert cluster.keyring(new).decrypted("ops", before) == HOOK
    assert (await cluster.keyring(new).encrypted("ops", HOOK)).data_key != before.data_key
    with pytest.raises(LockedReceiver):
        cluster.keyring(OLD).decrypted("ops", before)
    assert new.text not in repr(cluster.stored) + repr(cluster.calls)


@pytest.mark.parametrize("writes", range(4))
@on_a_loop
async def test_a_key_rotation_survives_a_leader_crash_at_any_step(cluster: Cluster, writes: int) -> None:
    """A key rotation takes three writes, and the leader crashes before or after any of them. After a restart, all
    agents have the same cluster key, old or new, and it decrypts a stored secret."""
    stored = await cluster.keyring(OLD).encrypted("ops", HOOK)
    cluster.writes_left = writes
    await asyncio.gather(cluster.running["a"].rotate(OLD.fingerprint, "me"), return_exceptions=True)
    (cluster.root / "a" / "cluster.key").write_text(OLD.text)  # it crashed before it stored anything
    cluster.writes_left = 100
    for name in "abw":
        assert cluster.keyring(cluster.key(name)).decrypted("ops", stored) == HOOK
        cluster.start(name)
    await cluster.lead("b")
    [key] = {cluster.key(name) for name in "abw"}
    assert (key != OLD, cluster.keyring(key).decrypted("ops", stored)) == (writes == 3, HOOK)


@on_a_loop
async def test_a_removed_member_does_not_get_the_new_key(cluster: Cluster) -> None:
    cluster.members["b"] = replace(cluster.members["b"], leaving=True)
    with pytest.raises(Conflict, match="the removal of b is not complete"):
        await cluster.running["a"].rotate(OLD.fingerprint, "me")
    assert cluster.stored == {}
    del cluster.members["b"]
    await cluster.running["a"].rotate(OLD.fingerprint, "me")
    cluster.members["w"] = replace(cluster.members["w"], leaving=True)
    await cluster.lead("a")
    assert list(rotation_of(cluster.stored).sealed) == [cluster.identities["a"].node_id]
    assert {name for name, _ in cluster.calls} <= {"a"}


@on_a_loop
async def test_a_repeated_rotation_request_does_not_rotate_the_key_again(cluster: Cluster) -> None:
    """A repeated request gets the first result, also from another leader. A different request for the same old key gets
    a conflict."""
    rotations = [cluster.running["a"].rotate(OLD.fingerprint, "me", request) for request in ("1", "1", "2", "")]
    first, again, *others = await asyncio.gather(*rotations, return_exceptions=True)
    assert first == again == await cluster.running["b"].rotate(OLD.fingerprint, "me", "1")
    assert (first, list(map(type, others))) == (cluster.key("a").fingerprint, [Conflict, Conflict])


@on_a_loop
async def test_an_agent_ignores_a_new_cluster_key_that_comes_from_a_worker_or_is_outdated(cluster: Cluster) -> None:
    await cluster.running["a"].rotate(OLD.fingerprint, "me")
    for_b = msgspec.json.encode(rotation_of(cluster.stored))
    assert (await cluster.call("w", cluster.identities["b"].node_id, for_b)).status == 503
    assert cluster.key("b") == OLD
    newest = await cluster.running["a"].rotate(cluster.key("a").fingerprint, "me")
    await cluster.lead("a")
    await cluster.call("a", cluster.identities["b"].node_id, for_b)
    assert cluster.key("b").fingerprint == newest


@on_a_loop
async def test_a_key_rotation_does_not_overwrite_a_cluster_key_that_was_later_installed_by_hand(
    cluster: Cluster,
) -> None:
    await cluster.running["a"].rotate(OLD.fingerprint, "me")
    own = new_key()
    for name in "abw":
        (cluster.root / name / "cluster.key").write_text(own.text)
        cluster.start(name)
    await cluster.lead("a")
    assert {cluster.key(name) for name in "abw"} == {own}


def test_an_agent_ignores_an_order_with_secrets_while_it_still_has_the_old_cluster_key(tmp_path: Path) -> None:
    mesh, events = unopened_mesh(tmp_path), []
    mesh._core = SimpleNamespace(handle=events.append)
    for retired in ((mesh._fingerprint,), (OLD.fingerprint,)):
        mesh._on_message("leader", 0, Run(None, 0, (), retired_keys=retired))
    assert [event.message.retired_keys for event in events] == [(OLD.fingerprint,)]


def test_an_agent_ignores_what_a_join_request_claims_about_the_cluster_key_it_used(tmp_path: Path) -> None:
    mesh = unopened_mesh(tmp_path)
    mesh._core = SimpleNamespace(on_join_request=lambda hello: hello.gate_key)
    assert mesh._on_join_request(Hello(None, "", 0, gate_key=OLD.fingerprint)) == mesh._fingerprint


@on_a_loop
async def test_on_etcd_the_old_cluster_key_cannot_be_revoked_while_an_online_machine_uses_it(cluster: Cluster) -> None:
    """Some agents have not been restarted with the new key yet. Revoking the old key with `key rotate --file` would
    stop them, so the command is refused while they are online."""
    new, etcd = new_key(), AsyncMock()
    views = [SimpleNamespace(node_id=one.node_id, name=name, status=ALIVE) for name, one in cluster.members.items()]
    cluster.cluster = SimpleNamespace(member_views=lambda: views)

    def restart(name):
        (cluster.root / name / "cluster.key").write_text(new.text)
        return cluster.start(name, etcd)

    leader = restart("a")
    with pytest.raises(Conflict, match="the cluster key of b, w is not"):
        await leader.reencrypt_etcd(Vault(new.derive(LABEL)))
    assert etcd.mock_calls == []
    restart("b")
    views[2].status = FAILED
    assert await leader.reencrypt_etcd(Vault(new.derive(LABEL))) == "one_key"
    assert [name for name, *_ in etcd.mock_calls if not name.startswith("__")] == ["finish_rotation"]
