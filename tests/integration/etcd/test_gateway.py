"""The connection to etcd: several members, TLS, passwords, a full quota, and servers that are not etcd."""

from __future__ import annotations

import re
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import chain, repeat
from pathlib import Path
from typing import Any

import pytest

from meshcron.runtime.etcd import errors
from meshcron.runtime.etcd.gateway import Empty, Gateway
from meshcron.runtime.etcd.health import MemberHealth, read_health
from meshcron.runtime.etcd.journal import View, check_start
from meshcron.vault import Vault
from tests.etcd import PASSWORD, PREFIX, Certificates, Etcd
from tests.integration.agent.real_agent import wait_for
from tests.integration.etcd.prefix import KEY, Leader, Prefix, settings_for
from tests.ports import HERE, free_ports

pytestmark = pytest.mark.slow

QUOTA_BYTES = 4_000_000


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    """An etcd that requires TLS, a client certificate and a password."""
    with Etcd(tmp_path_factory.mktemp("secured"), tls=True, password=True) as running:
        yield running


def refusal(etcd: Etcd, kind: type[errors.EtcdError], **changes: Any) -> str:
    """Assert that the start check raises `kind`, and return its message without addresses and directories."""
    seconds = 0 if kind is errors.Unavailable else 600  # any other error must not wait for the timeout
    with pytest.raises(kind) as raised:
        check_start(settings_for(etcd, **changes), Vault(KEY), seconds=seconds)
    assert PASSWORD not in str(raised.value)
    return re.sub(rf"{HERE}:\d+", "HOST", re.sub(r"(/[\w.-]+)*/(?=\w+\.(pem|key|txt))", "", str(raised.value)))


def sockets(gateway: Gateway) -> list[socket.socket]:
    return [one._http.sock for one in gateway._connections if one._http]


# Several members


def test_writes_continue_while_a_majority_of_etcd_members_runs(tmp_path: Path) -> None:
    """Each write is applied exactly once while etcd's leader is frozen, and after the etcd member that the client uses
    is killed. With only one member left, the error and the health report name each member's problem."""
    with Etcd(tmp_path, members=3) as etcd, Prefix(etcd) as prefix:
        one = prefix.leader(attempt_seconds=0.5, seconds=60)
        gateway = one.journal.gateway
        frozen = etcd.leader()
        gateway._session.member = etcd.members.index(frozen)
        frozen.freeze()
        one.append(b"a")
        one.journal.renew(one.lease)
        frozen.thaw()
        killed = etcd.members[gateway._session.member]
        killed.kill()
        one.append(b"b")
        assert prefix.journal().read_log(one.head, 0) == one.rows
        assert [row.body for row in one.rows] == [b"a", b"b"]

        frozen.kill()
        [last] = [member for member in etcd.members if member.responsive]
        problems = {member.address: "connection refused" for member in etcd.members} | {last.address: "no leader"}
        wait_for(lambda: {one.endpoint: one.problem for one in read_health(gateway)} == problems, "the loss of quorum")
        with pytest.raises(errors.Unavailable) as raised:
            prefix.journal(seconds=0).read()
        causes = ", ".join(f"{address} ({problem})" for address, problem in sorted(problems.items()))
        assert str(raised.value) == (
            f"cannot reach etcd at {causes}; check that a majority of its members is running, "
            "and that ledger names their client ports"
        )


def test_the_client_reuses_its_connection_and_reconnects_after_etcd_restarts(tmp_path: Path) -> None:
    """A restart of etcd also invalidates the auth token, so the client must log in again."""
    with Etcd(tmp_path, password=True) as etcd, Prefix(etcd) as prefix:
        one = prefix.leader(seconds=0)
        [kept] = sockets(one.journal.gateway)
        one.append(b"a")
        one.journal.renew(one.lease)
        assert sockets(one.journal.gateway) == [kept]
        etcd.kill()
        assert "cannot reach etcd at HOST (connection refused)" in refusal(etcd, errors.Unavailable)
        etcd.start()
        one.append(b"b")


def test_a_pending_etcd_call_can_be_interrupted(etcd: Etcd) -> None:
    """A stopping agent does not wait for a server that never responds."""
    with socket.create_server((HERE, 0)) as silent, ThreadPoolExecutor(1) as thread:
        url = f"etcd://{HERE}:{silent.getsockname()[1]}"
        with closing(Gateway(settings_for(etcd, url=url, attempt_seconds=20))) as gateway:
            call = thread.submit(gateway.call, "kv/txn", {}, Empty, 0.0)
            with silent.accept()[0] as accepted:
                accepted.recv(1)
                gateway.interrupt()
                assert "(the agent is stopping)" in str(call.exception())
            assert isinstance(call.exception(), errors.Unavailable)
        assert "HOST (timed out)" in refusal(etcd, errors.Unavailable, url=url, attempt_seconds=0.05)


def test_the_etcd_client_ignores_proxy_variables(etcd: Etcd, secured: Etcd, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server((HERE, 0)) as proxy:
        for name in ("http_proxy", "https_proxy", "all_proxy"):
            for spelling in (name, name.upper()):
                monkeypatch.setenv(spelling, f"http://{HERE}:{proxy.getsockname()[1]}")
        for name in ("no_proxy", "NO_PROXY"):
            monkeypatch.delenv(name, raising=False)
        for one in (etcd, secured):
            assert check_start(settings_for(one, f"{PREFIX}/proxy"), Vault(KEY)) == View()
        proxy.setblocking(False)
        with pytest.raises(BlockingIOError):
            proxy.accept()


# TLS


def test_a_url_scheme_that_does_not_match_the_tls_setting_of_etcd_is_reported(etcd: Etcd, secured: Etcd) -> None:
    assert refusal(secured, errors.TlsFailed, url=secured.url().replace("etcds:", "etcd:")) == (
        "etcd at HOST requires TLS; write etcds:// instead of etcd:// in ledger"
    )
    assert refusal(etcd, errors.TlsFailed, url=etcd.url().replace("etcd:", "etcds:")) == (
        "etcd at HOST does not use TLS; write etcd:// instead of etcds:// in ledger"
    )


def test_untrusted_or_missing_certificates_are_reported_with_a_remedy(secured: Etcd, tmp_path: Path) -> None:
    other, own = Certificates(tmp_path / "other"), secured.certificates
    assert own
    for ca in (other.ca, None):
        assert re.fullmatch(
            "the certificate of etcd at HOST is not valid: .*; set ledger_ca to the CA that signed it, .*",
            refusal(secured, errors.TlsFailed, ca=ca),
        )
    assert "Hostname mismatch" in refusal(secured, errors.TlsFailed, url=secured.url().replace(HERE, "localhost"))
    remedy = "set ledger_cert and ledger_key to a valid client certificate from a CA that etcd trusts"
    assert refusal(secured, errors.TlsFailed, cert=None, key=None) == f"etcd at HOST requires a certificate; {remedy}"
    assert refusal(secured, errors.TlsFailed, cert=other.client, key=other.client_key) == (
        f"etcd at HOST rejects the certificate client.pem; {remedy}"
    )
    cert, key = own.sign("named", "/CN=meshcron")
    assert "accepts no common name (CN)" in refusal(secured, errors.TlsFailed, cert=cert, key=key)


def test_unusable_certificate_and_key_files_are_reported_with_the_cause(secured: Etcd, tmp_path: Path) -> None:
    own, file = secured.certificates, tmp_path / "bad.pem"
    assert own
    assert refusal(secured, errors.TlsFailed, ca=file) == (
        "ledger_ca: cannot read bad.pem: No such file or directory; check the path and its permissions"
    )
    for content in (b"", "ü".encode(), own.client_key.read_bytes()):
        file.write_bytes(content)
        assert "ledger_ca: bad.pem contains no certificate" in refusal(secured, errors.TlsFailed, ca=file)
    file.write_bytes(own.ca.read_text().encode("utf-16-le"))
    assert "ledger_ca: bad.pem is not UTF-8 text" in refusal(secured, errors.TlsFailed, ca=file)
    assert "client.pem with server.key (KEY_VALUES_MISMATCH)" in refusal(secured, errors.TlsFailed, key=own.server_key)
    assert "cannot use client.key with client.key" in refusal(secured, errors.TlsFailed, cert=own.client_key)
    subprocess.run(
        ["openssl", "pkey", "-in", own.client_key, "-aes128", "-passout", "pass:1234", "-out", file], check=True
    )
    assert "ledger_key: bad.pem is protected by a passphrase" in refusal(secured, errors.TlsFailed, key=file)


def test_the_client_rereads_credential_files_that_were_replaced(secured: Etcd, tmp_path: Path) -> None:
    """A client starts with wrong CA, certificate, key and password files. Once all of them are corrected, the same
    client connects to etcd."""
    right, other = settings_for(secured), Certificates(tmp_path / "other")
    files = {"ca": other.ca, "cert": other.client, "key": other.client_key, "password_file": tmp_path / "password"}
    files["password_file"].write_text("wrong")
    with Prefix(secured, f"{PREFIX}/renewed") as prefix:
        journal = prefix.journal(**files)
        for name, file in files.items():
            with pytest.raises((errors.TlsFailed, errors.AuthFailed)):
                journal.read()
            # The new files have a byte order mark and CRLF, as from Windows.
            file.write_text(getattr(right, name).read_text(), encoding="utf-8-sig", newline="\r\n")
        assert journal.read() == View()


# Users


def test_a_wrong_etcd_user_or_password_file_is_reported_with_a_remedy(secured: Etcd, tmp_path: Path) -> None:
    file = tmp_path / "password.txt"
    assert "ledger_password_file: cannot read password.txt" in refusal(secured, errors.AuthFailed, password_file=file)
    for content, message in {
        b"wrong\n": "etcd rejects the user 'meshcron' or its password; check ledger_user and password.txt",
        b"\n": "ledger_password_file: password.txt is empty; put only the password into it",
        f"user\n{PASSWORD}\n".encode(): "ledger_password_file: password.txt has several lines; put only the password",
        b"K\xf6ln": "ledger_password_file: password.txt is not UTF-8 in line 1; save it as UTF-8",
    }.items():
        file.write_bytes(content)
        assert refusal(secured, errors.AuthFailed, password_file=file).startswith(message)
    assert "etcd rejects the user 'nobody'" in refusal(secured, errors.AuthFailed, user="nobody")
    assert refusal(secured, errors.AuthFailed, user="") == (
        "etcd requires a user name and a password; set ledger_user and ledger_password_file"
    )


def test_granting_the_etcd_permission_that_the_error_message_suggests_lets_the_agent_start(secured: Etcd) -> None:
    """An agent's etcd user lacks access, and the error suggests granting `readwrite`. Granting only `read` is not
    enough. With `readwrite`, the agent can start and write to the log."""
    message = (
        "the etcd user 'meshcron' may not read and write /team/; "
        "run `etcdctl role grant-permission ROLE --prefix readwrite /team/` for a role of that user"
    )
    for permission in ("read", "readwrite"):
        assert refusal(secured, errors.Denied, prefix="/team") == message
        # Each change of the permission also invalidates the client's auth token.
        secured.ctl("role", "grant-permission", "meshcron", "--prefix", permission, "/team/")
    assert check_start(settings_for(secured, "/team"), Vault(KEY)) == View()
    with Prefix(secured, "/team") as prefix:
        prefix.leader().append(b"a")
        prefix.leader("two").append(b"b")


def test_an_expired_etcd_auth_token_is_replaced(tmp_path: Path) -> None:
    """The client logs in again when its token has expired. It also works with a configured user while etcd's
    authentication is disabled."""
    with Etcd(tmp_path, password=True, options=["--auth-token-ttl=1"]) as etcd, Prefix(etcd) as prefix:
        before = prefix.journal(seconds=0)
        assert before.read() == View()
        etcd.ctl("auth", "disable")
        one = prefix.leader(seconds=0)
        assert before.read().head == one.head
        session = one.journal.gateway._session
        assert session.token == ""
        etcd.ctl("auth", "enable")
        one.append(b"enabled")
        first = session.token

        def has_new_token() -> bool:
            time.sleep(2)  # each use renews the token, and etcd looks for expired ones once per second
            one.append(b"a")
            return session.token != first

        wait_for(has_new_token, "the expiry of the token")


@pytest.mark.parametrize("sees_outage", [False, True])
def test_an_auth_token_newer_than_a_restored_etcd_backup_is_replaced(tmp_path: Path, sees_outage: bool) -> None:
    """etcd is restored from a backup, and the client still has an auth token that was issued after the backup. etcd
    does not reject such a token, but lets the request hang. The client must log in again by itself."""
    with Etcd(tmp_path, password=True) as etcd, Prefix(etcd) as prefix:
        saved = etcd.save(tmp_path / "etcd.backup")
        journal = prefix.journal(seconds=0) if sees_outage else prefix.journal(seconds=20, attempt_seconds=0.5)
        assert journal.read() == View()
        if sees_outage:
            etcd.kill()
            with pytest.raises(errors.Unavailable):
                journal.read()
        etcd.restore(saved)
        assert journal.read() == View()


def test_the_client_does_not_log_in_again_when_one_etcd_member_does_not_respond(secured: Etcd) -> None:
    """The client tries the next member with the same auth token. A new login would use up the time that the leader has
    left to renew its lease."""
    with socket.create_server((HERE, 0)) as silent, Prefix(secured) as prefix:
        url = f"etcds://{secured.members[0].address},{HERE}:{silent.getsockname()[1]}{PREFIX}/silent"
        journal = prefix.journal(url=url, attempt_seconds=2)
        journal.read()
        session = journal.gateway._session
        session.member, token = 1, session.token
        assert (journal.read(), session.member, session.token) == (View(), 0, token)


# A healthy etcd with unsuitable settings


def test_a_disabled_json_gateway_of_etcd_is_reported_with_a_remedy(tmp_path: Path) -> None:
    with Etcd(tmp_path, options=["--enable-grpc-gateway=false"]) as etcd:
        assert refusal(etcd, errors.Unavailable) == (
            "cannot reach etcd at HOST (not a response of etcd's JSON gateway: HTTP 404); check that ledger names "
            "etcd's client port, and that the gateway is enabled (etcd 3.4 with --config-file needs "
            "`enable-grpc-gateway: true` in that file)"
        )


def test_an_etcd_server_certificate_that_does_not_allow_client_authentication_is_reported(tmp_path: Path) -> None:
    etcd = Etcd(tmp_path, tls=True)
    assert etcd.certificates
    etcd.certificates.sign("server", "/O=etcd", "serverAuth")
    with etcd:
        assert refusal(etcd, errors.Unavailable).endswith(
            "); check that etcd's server certificate has the extended key usage clientAuth, because its JSON gateway "
            "also uses it as a client"
        )


def test_an_etcd_port_that_serves_only_grpc_is_reported_with_a_remedy(etcd: Etcd) -> None:
    """A fake server responds with an HTTP/2 SETTINGS frame, as etcd 3.5.21 does with --listen-client-http-urls."""
    with serving(bytes.fromhex("000006040000000000000500004000"), iter(())) as url:
        assert refusal(etcd, errors.Unavailable, url=url) == (
            "cannot reach etcd at HOST (closed the connection without an HTTP response); check that etcd is running, "
            "and that ledger names its client port, or the port of --listen-client-http-urls if it has that option"
        )


def test_the_error_has_a_remedy_for_each_unreachable_etcd_member(etcd: Etcd) -> None:
    peer, [closed] = etcd.members[0].peer_url.replace("http", "etcd"), free_ports([HERE], 1)
    message = refusal(etcd, errors.Unavailable, url=f"{peer},{HERE}:{closed}")
    assert ("enable-grpc-gateway" in message, "a majority of its members is running" in message) == (True, True)


@pytest.mark.parametrize(
    ("election_ms", "lease_seconds", "warning"),
    [
        (1000, 2, ""),
        (2000, 8, ""),
        (
            2000,
            2,
            (
                "etcd grants a lease of 3 s instead of 2 s, so runs can start late when the leader loses power; "
                "lower etcd's --election-timeout to 1333 or less"
            ),
        ),
    ],
)
def test_the_client_warns_if_etcd_grants_a_longer_lease_than_requested(
    tmp_path: Path, election_ms: int, lease_seconds: int, warning: str
) -> None:
    with Etcd(tmp_path, options=[f"--election-timeout={election_ms}"]) as etcd, Prefix(etcd) as prefix:
        journal = prefix.journal()
        Leader(journal, "one").acquire(lease_seconds)
        assert journal.gateway.sibling().lease_warning == warning


# The quota


def test_a_full_etcd_quota_rejects_writes_until_space_is_freed(tmp_path: Path) -> None:
    """With a full quota, nothing is written, and the health report shows the NOSPACE alarm. Writes work again after the
    remedy in the error message."""
    with Etcd(tmp_path, password=True, quota_bytes=QUOTA_BYTES) as etcd, Prefix(etcd) as prefix:
        one = prefix.leader()
        [health] = read_health(one.journal.gateway)
        assert 0 < health.in_use_bytes <= health.size_bytes < QUOTA_BYTES / 10
        assert (health.problem, health.version[:2], health.quota_bytes, health.alarms) == ("", "3.", QUOTA_BYTES, ())
        etcd.fill_quota()
        before = prefix.dump()
        with pytest.raises(errors.QuotaExceeded, match=r"`etcdctl compact .*`etcdctl defrag .*`etcdctl alarm disarm`"):
            one.append(b"a")
        assert "has reached its quota" in refusal(etcd, errors.QuotaExceeded)
        assert prefix.dump() == before
        assert read_health(one.journal.gateway)[0].alarms == ("NOSPACE",)
        etcd.free_quota()
        one.append(b"a")
        assert read_health(one.journal.gateway)[0].alarms == ()


def test_etcd_health_is_read_from_the_metrics_if_the_status_is_denied(
    secured: Etcd, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some releases of etcd 3.5 and 3.6 allow only root to read the status endpoint
    (https://github.com/etcd-io/etcd/issues/21663). The metrics endpoint has the same values."""

    def deny(*_: object) -> None:
        raise errors.Denied("permission denied")

    with closing(Gateway(settings_for(secured))) as gateway:
        [status] = read_health(gateway)
        monkeypatch.setattr(gateway, "call_member", deny)
        [metrics] = read_health(gateway)
    assert (metrics.problem, metrics.version, metrics.quota_bytes) == ("", status.version, 2 * 1024**3)
    assert metrics.size_bytes >= max(status.size_bytes, metrics.in_use_bytes)
    assert metrics.in_use_bytes > 0


# Other servers


@contextmanager
def serving(head: bytes, body: Iterator[bytes]) -> Iterator[str]:
    """Run a server that sends these bytes as its response. Yields a URL for the setting `ledger`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            with suppress(OSError):
                for part in chain([head], body):
                    self.wfile.write(part)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer((HERE, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"etcd://{HERE}:{server.server_port}"
        finally:
            server.shutdown()


OK = b"HTTP/1.1 200 OK\r\n\r\n"
NOT_ETCD = "not a response of etcd's JSON gateway: HTTP"


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (OK + b"<html>", f"{NOT_ETCD} 200"),
        (OK + b"{}", f"{NOT_ETCD} 200"),
        (OK + b"[1]", f"{NOT_ETCD} 200"),
        (OK + b'{"message":"\xff"}', f"{NOT_ETCD} 200"),
        (OK + b'{"header":' + b"[" * 100_000, f"{NOT_ETCD} 200"),
        (OK + b'{"header":{},"succeeded":"perhaps"}', f"{NOT_ETCD} 200"),
        (OK + b'{"header":{},"succeeded":true}', "sent an incomplete response"),
        (b"HTTP/1.1 307 Moved\r\nLocation: /elsewhere\r\n\r\n", f"{NOT_ETCD} 307"),
        (b'HTTP/1.1 503 No\r\n\r\n{"code":14,"message":"two\\nlines\\u001b"}', "two lines "),
        (b'HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"header":{}}', "closed the connection"),
        (b"SSH-2.0\r\n", "closed the connection without an HTTP response"),
    ],
    ids=range(11),
)
def test_a_server_that_is_not_etcd_is_reported_as_unavailable(etcd: Etcd, response: bytes, cause: str) -> None:
    with serving(response, iter(())) as url:
        assert cause in refusal(etcd, errors.Unavailable, url=url, attempt_seconds=1)


def test_the_etcd_client_stops_reading_an_endless_response(etcd: Etcd) -> None:
    with serving(OK, repeat(b" " * 65536)) as url:
        assert "HOST sent a response of more than 8 MiB" in refusal(etcd, errors.EtcdError, url=url)


def test_the_peer_port_of_etcd_is_reported_as_a_wrong_endpoint(etcd: Etcd) -> None:
    """etcd's peer port is not its client port, so it responds with 404. If the URL has a second, correct endpoint, the
    client uses that."""
    member = etcd.members[0]
    url = member.peer_url.replace("http", "etcd")
    assert f"HOST ({NOT_ETCD} 404); " in refusal(etcd, errors.Unavailable, url=url)
    with Prefix(etcd) as prefix:
        journal = prefix.journal(url=f"{url},{member.address}/second")
        assert journal.read() == View()
        wrong, right = read_health(journal.gateway)
        assert (wrong, right.problem) == (MemberHealth(endpoint=url[7:], problem=f"{NOT_ETCD} 404"), "")
