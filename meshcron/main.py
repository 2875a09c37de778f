"""Runs an agent: builds and starts its components in order, and closes them in reverse order."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import socket
import ssl
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import structlog
from msgspec import Struct
from msgspec.structs import replace

from meshcron import etcd_wiring, systemd, wiring
from meshcron.api.access.session import Tickets
from meshcron.api.application import Api, ask_inside
from meshcron.api.connection_limit import CONNECTIONS_MAX
from meshcron.api.routes import make_app, make_ping_app
from meshcron.api.server import ApiServer, close_server, listen, serve_on, tls
from meshcron.config import Config
from meshcron.core.agent import Agent
from meshcron.core.events import Delivered, Event, Found, TagsChanged
from meshcron.core.settings import Settings
from meshcron.domain.model import LedgerKind, Token
from meshcron.domain.notices import Message, Receiver
from meshcron.errors import DamagedStore, NoLeader, PortInUse, StartRefused
from meshcron.files import LOCAL_FILE
from meshcron.formats.messages import Call, Endpoint
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import Loaded, Row
from meshcron.net.keys import FILE_NAME, GATE, ClusterKey, CurvePair, FoundKey, find_key
from meshcron.net.throttled_log import ThrottledLog
from meshcron.runtime.agent_file import prepare, update_config, update_key, withdraw
from meshcron.runtime.credentials import (
    admin_token,
    invitation,
    keep_key,
    local_token,
    new_key,
    random_id,
    refuse_new_key,
    write_private,
)
from meshcron.runtime.doctor.report import Reporter
from meshcron.runtime.driver import Driver, monotonic_seconds, now, wall_clock_us
from meshcron.runtime.encryption import keep_receivers_encrypted
from meshcron.runtime.invitations.issuer import Issuer
from meshcron.runtime.logs import configure_logs, print_line, to_terminal
from meshcron.runtime.notify.disk_alert import DiskAlert
from meshcron.runtime.notify.sender import Sender
from meshcron.runtime.peers.forwarding import MeshForwarder, RequestServer, read_here
from meshcron.runtime.peers.key_files import KeyFiles, warn_of_old_key
from meshcron.runtime.peers.key_rotation import KeyRotation
from meshcron.runtime.peers.mesh import Mesh
from meshcron.runtime.peers.other_clusters import OtherClusters
from meshcron.runtime.peers.receiver_tests import ReceiverTests
from meshcron.runtime.peers.rpc import KEY, PROBE, RESPONSE_BYTES_MAX, TEST_RECEIVER, RpcResponse, Serve
from meshcron.runtime.processes.cleanup import Cleanup
from meshcron.runtime.processes.host.agent_limits import open_standard_streams, raise_limit, share
from meshcron.runtime.processes.host.boot import first_start, this_boot
from meshcron.runtime.processes.host.disk import DataDisk
from meshcron.runtime.processes.launch import RunAsPolicy
from meshcron.runtime.processes.processes import Processes
from meshcron.runtime.readiness import Readiness
from meshcron.runtime.recovery import backup, commands, marker, quarantine, start_checks, voter_note
from meshcron.runtime.recovery.replay import skip_lost_indexes
from meshcron.runtime.reload import Reload
from meshcron.runtime.shutdown import START_OVER, Shutdown
from meshcron.runtime.status import AgentStatus, condition
from meshcron.runtime.tasks import Tasks
from meshcron.service.keyring import Keyring
from meshcron.service.last_success import with_last_successes
from meshcron.service.reads.unknown_machines import with_unknown_machines
from meshcron.service.service import Service
from meshcron.store.database import DATABASE
from meshcron.store.errors import describe_error
from meshcron.store.files.directory import machine_id
from meshcron.store.store import Store
from meshcron.store.writer import Writer
from meshcron.text.values import Address
from meshcron.vault import LABEL, Vault, public_key_of
from meshcron.web.routes import ROUTES

if TYPE_CHECKING:
    from meshcron.runtime.etcd.performer import Performer
    from meshcron.runtime.recovery.restore import Restore

SWITCH_SECONDS = 0.0005
"""How long a thread may hold the GIL. At the default of 5 ms, a busy event loop turns 0.2 ms commits into 20-40 ms."""

GC_THRESHOLDS = (7000, 1, 10)
"""Garbage collector thresholds. At Python's default of 700, collections mostly scan requests that are still open."""

HTTP_PARTS = 4
"""HTTP connections get 1/HTTP_PARTS of the free file descriptors. Runs and the mesh need the rest."""

PING_PARTS = 8
PING_CONNECTIONS_MAX = 500
"""The listener `ping_http` has a share of its own, so that its clients cannot take the connections of the API."""

START_ID_DIGITS = 12
"""Hex digits in a start ID. 48 random bits are enough to distinguish the starts of one node ID."""

SESSION_KEY = "web session"
"""The label with which the key for web session cookies is derived from the cluster key."""

HANG_UP = frozenset({signal.SIGHUP})
"""The signals to block from process start (cli/__init__.py) until the SIGHUP handler is installed."""

log = structlog.get_logger("meshcron")


def run(config: Config, reread: Callable[[], Config]) -> int:
    """Run an agent until SIGTERM and return the exit code.

    `reread` loads the configuration again on SIGHUP. Raises StartRefused if the operator has to act.
    """
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.freeze()  # imported modules are never garbage
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()
    open_standard_streams()
    configure_logs(config.log_level, config.log_format)
    for warning in config.warnings():
        log.warning(warning)
    open_files = raise_limit()
    code, first = START_OVER, True
    while code == START_OVER:
        signal.pthread_sigmask(signal.SIG_BLOCK, HANG_UP)  # closing an event loop restores the default handler
        quarantine.finish(Path(config.data_dir))
        try:
            code = asyncio.run(AgentProcess(config, reread, open_files=open_files).live())
        except PortInUse as error:
            if first:
                raise
            raise StartRefused(str(error)) from None  # our own socket may still be closing, so a restart helps
        first = False
    return code


class Parts(Struct, frozen=True, kw_only=True):
    """The components of an agent, built but not yet started."""

    local: Token
    endpoint: Endpoint
    processes: Processes
    writer: Writer
    mesh: Mesh
    agent: Agent
    cleanup: Cleanup
    driver: Driver
    etcd: Performer | None


class AgentProcess:
    """The lifecycle of an agent process: opens the data directory, starts the components and serves until shutdown."""

    def __init__(self, config: Config, reread: Callable[[], Config], *, open_files: int | None = None) -> None:
        """`open_files` is the soft limit on open files for jobs. With None, jobs inherit the agent's limit."""
        self._config = config
        self._open_files = open_files
        self._data_dir = Path(config.data_dir)
        self._store = Store(self._data_dir, machine_id())
        self._reload = Reload(config, reread, self._report_config)
        self._disk_alert = DiskAlert(config.name, str(self._data_dir))
        self._shutdown: Shutdown
        self._rpc_handler: Serve | None = None
        self._passing_secret = random_id()
        self._started_wall_us = wall_clock_us()
        self._key_files: KeyFiles
        self._vault: Vault
        self._made_key = False
        self._invitation = ""
        self._ping_sockets: Sequence[socket.socket] = ()

    @property
    def _key(self) -> FoundKey:
        return self._key_files.found

    async def live(self) -> int:
        """Start the agent, serve until shutdown, close everything, and return the exit code.

        Invalid settings are rejected before anything in the data directory changes, except the lock file.
        """
        loop, config = asyncio.get_running_loop(), self._config
        self._shutdown = Shutdown(loop)
        loop.add_signal_handler(signal.SIGHUP, self._reload.hang_up)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, HANG_UP)  # a pending SIGHUP is delivered now
        try:
            self._store.directory.lock()
            found = self._found_key()
            secured = tls(config.tls_cert, config.tls_key) if config.tls_cert else None
            sockets = listen(config.http)
            self._ping_sockets = listen(config.ping_http, "--ping-http") if config.ping_http else ()
            key = found.key if found else None
            interfaces = None if config.no_mdns else config.mdns_interface
            try:
                loaded = self._store.open(lambda: marker.create_identity(self._data_dir), adopt=config.adopt_data_dir)
            except DamagedStore as damage:
                return self._rejoin_as_new(sockets, await self._confirm_rejoin(damage, key, interfaces), loud=True)
            PROTOCOL_SCHEMA.refuse_newer_disk(loaded)
            if why := await self._why_obsolete(loaded, key):
                return self._rejoin_as_new(sockets, why)
            if marker.votes_elsewhere(self._data_dir, loaded):
                await commands.require_reachable_replica(
                    self._data_dir, loaded.meta["cluster"], key, config.join, interfaces
                )
                return self._rejoin_as_new(sockets, "its cluster has other voters and continues without it")
            self._load_keys(found or self._new_key())
            cluster = "" if marker.recovery(self._data_dir) else loaded.meta.get("cluster", "")
            etcd_wiring.refuse_wrong_start(config, self._vault, cluster)
            loaded = skip_lost_indexes(self._store, loaded, wall_clock_us())
            parts = self._build(marker.without_old_mark(self._data_dir, loaded))
            del loaded  # free a copy of the catalog: this frame lives as long as the agent
            return await self._with_store(parts, sockets, secured)
        except OSError as error:
            raise StartRefused(describe_error(error, self._data_dir)) from error
        finally:
            for one in self._ping_sockets:
                one.close()
            self._store.close()

    async def _confirm_rejoin(
        self, damage: DamagedStore, key: ClusterKey | None, interfaces: tuple[str, ...] | None
    ) -> str:
        """Return the reason to quarantine a damaged database. Raises StartRefused if it may still be needed."""
        if self._config.ledger is None or key is None:
            return await quarantine.confirm_rejoin(damage, self._store, key, self._config.join, interfaces)
        self._store.directory.lock()  # the failed open has released the lock
        with etcd_wiring.open_prefix(self._config, key) as prefix:
            return start_checks.confirm_rejoin(damage, self._data_dir, prefix)

    async def _why_obsolete(self, loaded: Loaded, key: ClusterKey | None) -> str:
        """Return the reason to quarantine a database that does not fit the ledger, or "". Raises StartRefused."""
        node_id = self._store.identity.node_id
        if self._config.ledger is None or key is None:
            return await start_checks.check_embedded(self._config, loaded, node_id, key)
        with etcd_wiring.open_prefix(self._config, key) as prefix:
            return start_checks.check_etcd(self._data_dir, loaded, node_id, prefix)

    def _rejoin_as_new(self, sockets: Sequence[socket.socket], why: str, *, loud: bool = False) -> int:
        """Close the HTTP sockets and restart with a new identity. Call this before any component has started."""
        for one in sockets:
            one.close()
        return self._start_over(why, loud=loud)

    async def _with_store(self, parts: Parts, sockets: Sequence[socket.socket], secured: ssl.SSLContext | None) -> int:
        """Start the components and serve.

        The process manager and the writer start first, the API last; they close in reverse order.
        """
        parts.processes.start()
        parts.writer.start()
        parts.cleanup.start()
        servers: list[ApiServer] = []
        tasks = Tasks()
        try:
            self._start(parts)
            node_id = self._store.identity.node_id
            tasks.start("others", voter_note.keep_noted(self._data_dir, parts.agent, node_id, parts.mesh.remember))
            tasks.start("other clusters", self._other_clusters(parts).watch(self._shutdown.halt))
            issuer = Issuer(parts.agent, lambda: self._key.key, parts.driver.propose, wall_clock_us, tasks)
            parts.mesh.accept_invitations(issuer)
            status = self._status(parts, tasks)
            service = self._service(parts, status)
            keyring = Keyring(service, self._vault)
            app: Api
            rotation = self._rotation(parts, service, keyring, tasks, lambda key: self._use(key, parts, status, app))
            tasks.start("encryption", keep_receivers_encrypted(parts.agent, keyring))
            sender = wiring.sender(self._config, status.page_url, wall_clock_us, tasks, keyring.decrypted)
            receiver_tests = self._notify(parts, service, sender)
            reporter = Reporter(parts.agent, status, parts.mesh, wiring.mesh_settings(self._config), now)
            app = self._api(parts, service, receiver_tests, reporter, rotation)
            serve = partial(serve_on, ssl_context=secured, say=ThrottledLog(monotonic_seconds).say)
            servers.append(serve(app, sockets, connections_max=share(HTTP_PARTS, CONNECTIONS_MAX)))
            if self._ping_sockets:
                most = share(PING_PARTS, PING_CONNECTIONS_MAX)
                servers.append(serve(make_ping_app(app), self._ping_sockets, connections_max=most))
            self._answer(parts, app, receiver_tests, reporter, rotation)
            return await self._serve(parts, status, servers[0].port)
        finally:
            await tasks.close()
            for server in servers:
                await close_server(server)
            await self._close(parts)
            await self._disk_alert.close()

    # Startup and shutdown steps

    def _build(self, loaded: Loaded) -> Parts:
        identity, wall_us = self._store.identity, wall_clock_us()
        local = local_token(self._data_dir, identity.node_id, wall_us)
        driver: Driver

        def happened(event: Event) -> None:
            driver.handle(event)

        def persisted(n: int) -> None:
            driver.persisted(n)

        processes, writer = self._processes(happened), self._writer(persisted)
        mesh = self._mesh(writer)
        endpoint = mesh.open()
        agent = Agent(self._settings(loaded, local, wall_us, endpoint), loaded)
        cleanup = self._cleanup(agent, processes)
        etcd = etcd_wiring.performer(self._config, self._vault, writer)
        driver = Driver(
            agent,
            identity.node_id,
            writer,
            processes,
            mesh,
            now=now,
            on_halt=self._shutdown.halt,
            on_start_over=self._shutdown.start_over,
            etcd=etcd,
        )
        return Parts(
            local=local,
            endpoint=endpoint,
            processes=processes,
            writer=writer,
            mesh=mesh,
            agent=agent,
            cleanup=cleanup,
            driver=driver,
            etcd=etcd,
        )

    def _start(self, parts: Parts) -> None:
        parts.driver.start()
        parts.mesh.start(parts.driver, parts.agent.known.tags)
        # Contact the remembered gates. If our address has changed, the others cannot find us without mDNS.
        invited = voter_note.is_invited(self._data_dir)
        for host, port in voter_note.gates(self._data_dir):
            parts.driver.handle(Found(host, port, joined=invited))

        def apply_tags(tags: dict[str, str]) -> None:
            parts.driver.handle(TagsChanged(tags))
            parts.mesh.listen_to(tags)

        self._reload.start(apply_tags)

    def _report_config(self) -> None:
        try:
            update_config(self._data_dir, self._reload.report())
        except OSError as error:
            log.warning("cannot record the reloaded configuration", why=describe_error(error, self._data_dir))

    async def _serve(self, parts: Parts, status: AgentStatus, port: int) -> int:
        """Wait until the agent is ready, announce that, and serve until shutdown. Returns the exit code."""
        url, node_id = self._url(port), self._store.identity.node_id

        def prepared() -> Callable[[], None]:
            certificate = self._config.tls_cert
            names = wiring.api_names(self._config) | ({parts.endpoint.host} if self._config.page else set())
            return prepare(
                self._data_dir,
                self._config.name,
                node_id,
                url,
                parts.endpoint,
                self._key,
                certificate,
                names,
                config=self._reload.report(),
            )

        def reachable(show: Callable[[], None]) -> None:
            self._shutdown.listen()
            show()
            try:
                systemd.notify_started()
            except OSError as error:
                log.warning("cannot notify systemd of the start", error=str(error))

        readiness = Readiness(self._data_dir, parts.agent, parts.driver, status, parts.local)
        await readiness.wait(self._shutdown, lambda: reachable(prepared()))
        if not self._shutdown.decided:
            show = prepared()  # write first, so that a full disk cannot fail the start after "ready" is printed
            marker.drop(self._data_dir)
            print_line(f"meshcron: ready at {url}/v1/ (agent {self._config.name}, data in {self._data_dir})")
            if self._invitation:
                print_line(self._invitation)
            reachable(show)  # last, so that the start is complete when agent.json appears
        gc.freeze()  # a garbage collection over 5,000 jobs would block the loop for 50 ms
        code = await self._shutdown.code()
        if code == 0:
            await parts.driver.hand_back()
        if self._shutdown.failure:
            log.error(self._shutdown.failure)
        return self._start_over(self._shutdown.restart_reason) if code == START_OVER else code

    def _start_over(self, why: str, *, loud: bool = False) -> int:
        gates = () if self._config.ledger else voter_note.gates(self._data_dir)  # etcd names the leader's gates
        quarantined = quarantine.begin(self._data_dir, self._store.identity.node_id, why, gates)
        if loud:
            log.error(
                "the database is damaged: this agent rejoins its cluster with a new identity",
                why=why,
                files=str(quarantined),
            )
        return START_OVER

    async def _close(self, parts: Parts) -> None:
        marker.mark_copy(self._data_dir, parts.agent)
        await parts.driver.finish()
        await parts.mesh.close()
        if parts.etcd:
            await parts.etcd.close()
        parts.cleanup.close()
        parts.processes.close()
        await asyncio.get_running_loop().run_in_executor(None, parts.writer.close)
        withdraw(self._data_dir)

    # Component builders

    def _processes(self, happened: Callable[[Event], None]) -> Processes:
        return Processes(
            self._data_dir / "executions",
            happened,
            policy=RunAsPolicy(tuple(self._config.run_as), self._config.no_new_privileges),
            output_bytes_max=self._config.output_max_bytes,
            wall_clock_us=wall_clock_us,
            open_files=self._open_files,
            vault=self._vault,
        )

    def _writer(self, persisted: Callable[[int], None]) -> Writer:
        return Writer(
            self._store,
            on_persisted=persisted,
            on_failure=lambda error: self._shutdown.halt(
                f"cannot write to disk: {describe_error(error, self._data_dir)}"
            ),
            on_low_disk=self._reserve_released,
            hop=asyncio.get_running_loop().call_soon_threadsafe,
            clock=monotonic_seconds,
        )

    def _reserve_released(self) -> None:
        log.error("the disk is full: the reserved space was released; free some space")
        self._disk_alert.send(wall_clock_us(), random_id)

    def _mesh(self, writer: Writer) -> Mesh:
        identity = self._store.identity
        return Mesh(
            wiring.mesh_settings(self._config),
            self._key.key,
            CurvePair(identity.public_key.encode(), identity.secret_key.encode()),
            node_id=identity.node_id,
            incarnation=self._store.start,
            database=self._data_dir / DATABASE,
            install=writer.install,
            serve=self._asked,
            condition=partial(condition, self._config.slots, self._started_wall_us),
        )

    async def _asked(self, sender: str, call: Call) -> RpcResponse:
        """Handle an RPC from another agent: either its own request, or an API request that it forwards."""
        if self._rpc_handler is None:
            raise NoLeader("this agent is starting")
        return await self._rpc_handler(sender, call)

    def _answer(
        self, parts: Parts, app: Api, receiver_tests: ReceiverTests, reporter: Reporter, rotation: KeyRotation
    ) -> None:
        own_api = partial(ask_inside, app, most=RESPONSE_BYTES_MAX)
        request_server = RequestServer(parts.agent, read_here(parts.processes), own_api, self._passing_secret)

        direct: dict[str, Serve] = {TEST_RECEIVER: receiver_tests.answer, PROBE: reporter.answer, KEY: rotation.answer}

        async def answer(sender: str, call: Call) -> RpcResponse:
            return await direct.get(call.method, request_server)(sender, call)

        self._rpc_handler = answer

    def _notify(self, parts: Parts, service: Service, sender: Sender) -> ReceiverTests:
        """Enable the delivery of notifications. Returns the object that sends test notifications."""

        def deliver(message: Message, receiver: Receiver) -> None:
            completed = with_unknown_machines(service, with_last_successes(service, message))
            sender.begin(completed, receiver, lambda result: parts.driver.handle(Delivered(message.id, result)))

        parts.driver.deliver_with(deliver)
        self._disk_alert.deliver_with(lambda: parts.agent.state.receivers, sender.deliver)
        return ReceiverTests(parts.agent, self._store.identity.node_id, parts.mesh.calls, sender.send)

    def _cleanup(self, agent: Agent, processes: Processes) -> Cleanup:
        return Cleanup(
            processes,
            self._store.tables.execution_by_id,
            is_replica=lambda: agent.is_replica,
            recovered_wall_us=lambda: agent.state.recovered[0],
            orphan_age_us=self._config.output_orphan_age_us,
            total_bytes_max=self._config.output_total_max_bytes,
            wall_clock_us=wall_clock_us,
        )

    def _settings(self, loaded: Loaded, local: Token, wall_us: int, endpoint: Endpoint) -> Settings:
        identity = self._store.identity
        fresh = "cluster" not in loaded.meta
        return wiring.core_settings(
            self._config,
            identity,
            incarnation=self._store.start,
            start_id=random_id()[:START_ID_DIGITS],
            boot_start=first_start(self._data_dir, identity.node_id, self._store.start, this_boot()),
            cluster=random_id(),
            tokens=(admin_token(self._data_dir, wall_us), local) if fresh else (),
            local=local,
            generation=marker.opened_generation(self._data_dir, loaded, identity.node_id),
            endpoint=endpoint,
            made_key=self._made_key,
        )

    def _status(self, parts: Parts, tasks: Tasks) -> AgentStatus:
        node_id = self._store.identity.node_id
        info = wiring.agent_info(self._config, node_id, self._key.key.fingerprint, self._started_wall_us)
        disk, others = DataDisk(self._data_dir), self._other_clusters(parts)
        etcd = etcd_wiring.watch(self._config, parts.etcd, parts.agent, tasks)
        return AgentStatus(
            parts.agent,
            info,
            now,
            parts.mesh.refused,
            disk,
            others.warning,
            parts.mesh.unreached_seconds,
            etcd,
            parts.mesh.connected_host,
        )

    def _other_clusters(self, parts: Parts) -> OtherClusters:
        return OtherClusters(parts.agent, parts.mesh, self._key.source)

    def _service(self, parts: Parts, status: AgentStatus) -> Service:
        return Service(
            propose=parts.driver.propose,
            catalog=parts.agent.state,
            tables=self._store.tables,
            cluster=status,
            read_output=read_here(parts.processes),
        )

    def _api(
        self, parts: Parts, service: Service, receiver_tests: ReceiverTests, reporter: Reporter, rotation: KeyRotation
    ) -> Api:
        session_key = self._key.key.derive(SESSION_KEY)
        settings = wiring.api_settings(
            self._config, self._store.identity.node_id, self._passing_secret, session_key, self._key.key.derive(LABEL)
        )
        settings = replace(settings, gate_key=lambda: public_key_of(self._key.key.derive(GATE)))
        own_token = (self._data_dir / LOCAL_FILE).read_text(encoding="ascii").strip()
        app = make_app(
            service,
            settings,
            wall_clock_us=wall_clock_us,
            monotonic=monotonic_seconds,
            more_routes=ROUTES,
            try_receiver=receiver_tests,
            diagnose=reporter.diagnose,
            vault=self._vault,
            rotator=rotation,
            backup=lambda: backup.stream(
                parts.agent, self._data_dir / DATABASE, self._key.key, self._config.name, wall_clock_us
            ),
            forwarder=MeshForwarder(
                parts.agent,
                settings.node_id,
                parts.mesh.calls,
                own_token,
                auth_on=settings.auth_on,
                index_on_disk=lambda: parts.driver.index_on_disk,
            ),
        )

        def written(rows: Sequence[Row]) -> None:
            rotation.read_log()
            app.context.changes.written(rows)

        parts.driver.set_durable_callback(written)
        return app

    def _url(self, port: int) -> str:
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self._config.http.host, self._config.http.host)
        return f"{'https' if self._config.tls_cert else 'http'}://{Address(host, port)}"

    def _load_keys(self, found: FoundKey) -> None:
        keep_key(found, self._data_dir, save=self._config.ledger is None)
        warn_of_old_key(found)
        self._key_files = KeyFiles(found, self._data_dir)
        self._vault = Vault(found.key.derive(LABEL), [old.derive(LABEL) for old in self._key_files.old_keys()])

    def _rotation(
        self, parts: Parts, service: Service, keyring: Keyring, tasks: Tasks, use: Callable[[ClusterKey], None]
    ) -> KeyRotation:
        rotation = KeyRotation(
            agent=parts.agent,
            identity=self._store.identity,
            files=self._key_files,
            service=service,
            keyring=keyring,
            calls=parts.mesh.calls,
            tasks=tasks,
            use=use,
            etcd=parts.etcd,
        )
        tasks.start("key rotation", rotation.watch())
        return rotation

    def _use(self, key: ClusterKey, parts: Parts, status: AgentStatus, app: Api) -> None:
        """Switch to a new cluster key. This ends all web UI sessions."""
        parts.mesh.change_key(key)
        status.change_key(key.fingerprint)
        app.context.authenticator.tickets = Tickets(key.derive(SESSION_KEY))
        with suppress(OSError):  # a full disk is reported elsewhere
            update_key(self._data_dir, self._key)

    def _found_key(self) -> FoundKey | None:
        """Return this machine's cluster key, or None if it has none and may generate one. Raises StartRefused."""
        found = etcd_wiring.find_cluster_key(self._config, os.environ)
        if found is None:
            refuse_new_key(self._data_dir, joins=bool(self._config.join))
        return found

    def _new_key(self) -> FoundKey:
        """Create and save a cluster key, so that a first start without a key works at once."""
        key, file = new_key(), self._data_dir / FILE_NAME
        write_private(file, key.text + "\n")
        self._made_key = True
        self._invitation = invitation(key, self._data_dir, to_terminal=to_terminal())
        return FoundKey(key, str(file))


def recover(config: Config, to: LedgerKind | None = None, *, without_etcd: bool = False) -> str:
    """Recover the cluster offline, with this agent as its only voter. Returns a report; raises StartRefused.

    The cluster continues on the ledger `to`, by default on the configured one.
    """
    configure_logs(config.log_level, config.log_format)
    if config.ledger is None and not without_etcd:
        interfaces = None if config.no_mdns else config.mdns_interface
        return commands.recover(Path(config.data_dir), config.key_file, config.join, interfaces)
    from meshcron.runtime.recovery.on_etcd import EtcdRecovery  # noqa: PLC0415 - most agents never need it

    if to == "embedded":
        found = find_key(config.key_file, config.data_dir, os.environ)
    else:
        found = etcd_wiring.find_cluster_key(config, os.environ)
    if found is None:
        raise StartRefused(f"{config.data_dir}: the cluster key is missing; give it with --key-file")
    with nullcontext() if without_etcd else etcd_wiring.open_prefix(config, found.key) as prefix:
        open_other = partial(etcd_wiring.open_prefix, config, found.key)
        return EtcdRecovery(config, found.key, prefix, to or "etcd", open_other).run()


def salvage(config: Config) -> str:
    """Salvage the intact parts of a damaged database, offline. Returns a report; raises StartRefused."""
    return commands.salvage(Path(config.data_dir))


def begin_restore(config: Config, file: BinaryIO, *, as_new_cluster: bool) -> Restore:
    """Prepare the offline restore of a backup. The caller closes it."""
    from meshcron.runtime.recovery.restore import Restore  # noqa: PLC0415 - loads libsodium, which most agents never need

    configure_logs("warning", config.log_format)
    return Restore(config, file, partial(etcd_wiring.open_prefix, config), as_new_cluster=as_new_cluster)


def quarantine_data_dir(data_dir: Path) -> Path:
    """Move the database of a stopped agent into quarantine, and return its new path. Raises StartRefused, OSError."""
    configure_logs("error", "text")
    return commands.quarantine_data(data_dir)


def delete_data(data_dir: Path) -> None:
    """Delete the data directory of a stopped agent. Raises StartRefused and OSError."""
    commands.delete_data(data_dir)
