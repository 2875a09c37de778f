"""Mail on machines as they are commonly set up: local servers, sendmail, private CAs and slow filters."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP

from meshcron.domain.constants import HOUR_US
from meshcron.domain.notices import Receiver, SendResult
from meshcron.runtime.notify import sendmail
from meshcron.text import receivers
from tests.integration.notify.loopback import Hook, Mailbox, certified
from tests.integration.notify.messages import attempt, send
from tests.ports import free_port
from tests.programs import required

OPS = "ops@example.org"
DEV = "dev@example.org"


def receiver_for(box: Mailbox, **more: Any) -> Receiver:
    return Receiver(**{"kind": "mail", "to": OPS, "server": f"smtp://ops@127.0.0.1:{box.port}", **more})


@pytest.mark.parametrize("password", ["", "right"])
def test_the_certificate_of_a_local_mail_server_that_requires_starttls_is_not_verified(
    tmp_path: Path, password: str
) -> None:
    """A mail server on the same machine requires STARTTLS, as is usual on port 587. Any certificate is accepted,
    because the connection does not leave the machine."""
    with Mailbox(password=password, tls=certified(tmp_path)[0], starttls=True) as box:
        assert send(receiver_for(box, password=password)) == ""


def test_mail_to_a_local_server_with_broken_tls_is_sent_unencrypted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server offers STARTTLS but cannot read its key, so the mail is sent without TLS."""

    async def unavailable(server: SMTP, argument: str) -> None:
        await server.push("454 4.7.0 TLS not available due to local problem")

    monkeypatch.setattr(SMTP, "smtp_STARTTLS", unavailable)
    with Mailbox(tls=certified(tmp_path)[0], starttls=True) as box:
        box.allow_plain_text()
        assert send(receiver_for(box)) == ""


@pytest.mark.parametrize(
    ("to", "envelope", "header"),
    [
        ("root", "root@localhost", "root@localhost"),
        ("ops@müller.example", "ops@xn--mller-kva.example", "ops@xn--mller-kva.example"),
        ("Ops <a@example.org>", "a@example.org", "Ops <a@example.org>"),
        ('"Müller, Ann" <a@example.org>,<b@example.org>', "a@example.org, b@example.org", None),
    ],
)
def test_a_recipient_may_be_a_local_user_or_have_a_display_name(to: str, envelope: str, header: str | None) -> None:
    """A bare user name gets `@localhost`, because Exim refuses a recipient without a domain, even from its
    own machine."""
    with Mailbox() as box:
        box.is_strict = False
        assert send(receiver_for(box, to=to)) == ""
    assert box.mails[0]["X-Recipients"] == envelope
    assert box.mails[0]["To"] == (header or '"Müller, Ann" <a@example.org>, b@example.org')


def test_a_bare_user_name_sent_to_a_relay_gets_the_domain_of_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a remote mail server, `root` is qualified with the machine's host name, as sendmail would do."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getfqdn", lambda: "one.example.net")
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *more, **options: resolve("127.0.0.1", *more, **options))
    with Mailbox() as box:
        assert send(receiver_for(box, to="root", server=f"relay.invalid:{box.port}")) == ""
    assert box.mails[0]["X-Recipients"] == "root@one.example.net"


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory with the only `sendmail` program of a machine that has no mail server. It is also the agent's home
    directory."""
    (tmp_path / "sendmail").symlink_to(required("msmtp"))
    monkeypatch.setitem(receivers.MAIL_PORTS, "smtp", free_port())
    monkeypatch.setattr(sendmail, "DIRECTORIES", ())
    for name in ("PATH", "HOME"):
        monkeypatch.setenv(name, os.fspath(tmp_path))
    return tmp_path


def test_mail_is_sent_with_sendmail_if_no_local_server_listens(programs: Path) -> None:
    """No mail server listens on this machine, so the agent passes the mail to the `sendmail` program, here a real
    msmtp. If that program fails, the agent reports its error message."""
    with Mailbox() as box:
        (programs / "aliases").write_text("root: admin@example.org\n")
        settings = f"host 127.0.0.1\nport {box.port}\nfrom cron@example.org\naliases {programs}/aliases\n"
        (programs / ".msmtprc").write_text(f"account default\n{settings}")
        assert attempt(Receiver(kind="mail", to="root, -oQ@example.org")) == SendResult()
        box.refuses[OPS] = "550 no such user"
        result = attempt(Receiver(kind="mail", to=DEV), to=OPS)
    [mail] = box.mails
    assert (mail["Subject"], mail["X-Recipients"]) == ("backup failed on db1", "admin@example.org, -oQ@example.org")
    # A refused owner is a permanent error, and an unreachable relay is a temporary one.
    assert (result.is_final, "550 no such user" in result.error) == (True, True)
    assert not attempt(Receiver(kind="mail", to=OPS)).is_final  # the relay is down


@pytest.mark.parametrize(
    ("replies", "is_final"),
    [
        pytest.param(["550 5.7.1 spam", "250 OK"], True, id="content"),
        pytest.param(["552-5.3.4 too large\r\n552 5.3.4 see the limits", "250 OK"], True, id="two-lines"),
        pytest.param(["550 5.4.5 daily quota", "550 5.4.5 daily quota"], False, id="quota"),
        pytest.param(["451 the next relay said: 550 busy"], False, id="temporary"),
    ],
)
def test_a_mail_that_the_relay_of_msmtp_rejects_is_retried_unless_its_title_is_accepted(
    programs: Path, replies: list[str], *, is_final: bool
) -> None:
    has_output: list[bool] = []

    def reply(content: bytes) -> str:
        has_output.append(b"pg_dump" in content)
        return replies[len(has_output) - 1]

    with Mailbox() as box:
        box.data_reply = reply
        (programs / ".msmtprc").write_text(f"account default\nhost 127.0.0.1\nport {box.port}\nfrom cron@example.org\n")
        result = attempt(Receiver(kind="mail", to=OPS))
    assert has_output == [True, False][: len(replies)]
    assert [mail["Subject"] for mail in box.mails] == (["backup failed on db1"] if is_final else [])
    assert (result.is_final, result.error.endswith("; only the title was delivered")) == (is_final, is_final)


@pytest.mark.parametrize(
    ("printed", "attempts"),
    [
        ("550 5.7.1 spam", 2),
        ("Nachricht des Servers: 550 5.7.1 spam", 2),
        ("451 the next relay said: 550 busy", 1),
        ("Authorization failed (535 5.7.8 invalid)", 1),
        ("server message: 535 5.7.8 invalid", 1),
        ("Cannot open relay:587", 1),
    ],
)
def test_the_title_is_tried_only_if_sendmail_quotes_a_rejection(programs: Path, printed: str, attempts: int) -> None:
    """A script prints errors in the forms of ssmtp and msmtp. The real ssmtp would write to the user's dead.letter."""
    script = programs / "sendmail"
    script.unlink()
    script.write_text(f'#!/bin/sh\necho "sendmail: {printed}" >&2\necho >>"$HOME/attempts"\nexit 1\n')
    script.chmod(0o755)
    error, delay_us = f"{script} exited with code 1: sendmail: {printed}", HOUR_US if "535" in printed else 0
    assert attempt(Receiver(kind="mail", to=OPS)) == SendResult(error, retry_after_us=delay_us)
    assert (programs / "attempts").read_text() == "\n" * attempts


@pytest.mark.parametrize(
    ("to", "sender"), [("jürgen@example.org", OPS), ("a@straße.example", OPS), (OPS, "cron@büro.example")]
)
def test_sendmail_gets_an_address_outside_ascii_as_utf_8(programs: Path, to: str, sender: str) -> None:
    script = programs / "sendmail"
    script.unlink()
    script.write_text('#!/bin/sh\n/bin/cat >"$HOME/mail"\n')
    script.chmod(0o755)
    assert attempt(Receiver(kind="mail", to=to, sender=sender)) == SendResult()
    assert (programs / "mail").read_text().splitlines()[:2] == [f"From: meshcron <{sender}>", f"To: {to}"]


def relay_through(box: Mailbox, home: Path) -> None:
    """Make `box` the relay of msmtp, with an alias for root."""
    (home / "aliases").write_text("root: admin@example.org\n")
    settings = f"host 127.0.0.1\nport {box.port}\nfrom cron@example.org\naliases {home}/aliases\n"
    (home / ".msmtprc").write_text(f"account default\n{settings}")


@pytest.mark.parametrize(
    ("to", "refusal"),
    [
        (f"{DEV}, {OPS}", f"{DEV}: 550 no such user"),
        (f"{OPS}, {DEV}", f"{DEV}: 550 no such user"),
        (f"root, {OPS}, {DEV}", f"root@localhost, {DEV}: 550 no such user"),
        (f"bob, {OPS}", "bob@localhost: 504 5.5.2 <bob>: Recipient address rejected: need fully-qualified address"),
    ],
)
def test_the_other_recipients_get_a_mail_if_the_relay_of_msmtp_refuses_some(
    programs: Path, to: str, refusal: str
) -> None:
    with Mailbox() as box:
        relay_through(box, programs)
        box.refuses = dict.fromkeys([DEV, "admin@example.org"], "550 no such user")
        result = attempt(Receiver(kind="mail", to=to))
    assert [(mail["X-Recipients"], "pg_dump" in mail.get_content()) for mail in box.mails] == [(OPS, True)]
    error = f"the relay of {programs}/sendmail refuses mail to {refusal}; the other recipients got it"
    assert result == SendResult(error, is_final=True)


def test_a_recipient_that_the_relay_of_msmtp_defers_is_named_by_its_alias(programs: Path) -> None:
    with Mailbox() as box:
        relay_through(box, programs)
        box.refuses["admin@example.org"] = "450 greylisted"
        result = attempt(Receiver(kind="mail", to=f"root, {OPS}"))
    refusal = "root@localhost: 450 greylisted; the other recipients got it"
    assert result == SendResult(f"the relay of {programs}/sendmail refuses mail to {refusal}", deferred=("root",))
    assert [mail["X-Recipients"] for mail in box.mails] == [OPS]


def test_a_mail_is_retried_if_the_relay_of_msmtp_refuses_one_recipient_and_is_too_busy_for_the_other(
    programs: Path,
) -> None:
    with Mailbox() as box:
        relay_through(box, programs)
        box.refuses[DEV] = "550 no such user"
        box.data_reply = lambda content: "451 busy"
        result = attempt(Receiver(kind="mail", to=f"{DEV}, {OPS}"))
    assert (result.is_final, result.deferred, "451 busy" in result.error) == (False, (), True)


@pytest.mark.parametrize(
    ("printed", "submissions"),
    [
        (f"sendmail: RCPT TO:<{DEV}> (550 no such user)", [f"{DEV} {OPS}", DEV, OPS]),
        (f"sendmail: Adresse {DEV} abgelehnt\nsendmail: Nachricht des Servers: 550 nein", [f"{DEV} {OPS}", DEV, OPS]),
        (f"{DEV}... User unknown", [f"{DEV} {OPS}"]),
    ],
    ids=["ssmtp", "msmtp in another language", "a program that has sent the mail to the others"],
)
def test_a_mail_is_sent_to_each_recipient_separately_only_after_an_error_of_ssmtp_or_msmtp(
    programs: Path, printed: str, submissions: list[str]
) -> None:
    script = programs / "sendmail"
    script.unlink()
    script.write_text(
        f'#!/bin/sh\nshift 2\necho "$*" >>"$HOME/submissions"\ncase $* in *{DEV}*) echo "{printed}"; exit 1; esac\n'
    )
    script.chmod(0o755)
    attempt(Receiver(kind="mail", to=f"{DEV}, {OPS}"))
    assert (programs / "submissions").read_text().splitlines() == submissions


def test_the_mail_error_suggests_installing_sendmail_or_configuring_a_server_if_both_are_missing(
    programs: Path,
) -> None:
    """Without a configured mail server, the agent falls back to the `sendmail` program. If that is missing too, the
    error suggests both remedies."""
    # If a configured server is down, sendmail is not tried, and the error names that server.
    named = f"127.0.0.1:{free_port()}"
    assert send(Receiver(kind="mail", to=OPS, server=named)) == f"no mail server is listening at {named}"
    (programs / "sendmail").unlink()
    error = send(Receiver(kind="mail", to=OPS))
    assert error.endswith(", and there is no sendmail program; install one, or name a mail server with --server")


@pytest.mark.parametrize("starttls", [True, False])
def test_a_mail_server_is_verified_against_a_private_ca(tmp_path: Path, *, starttls: bool) -> None:
    """With a CA configured, TLS is required and the certificate is checked, even without a password."""
    (tmp_path / "other").mkdir()
    (tls, ours), (_, other) = certified(tmp_path), certified(tmp_path / "other")
    with Mailbox(tls=tls, starttls=starttls) as box, Mailbox() as plain:
        server = f"{'smtp' if starttls else 'smtps'}://127.0.0.1:{box.port}"
        assert send(receiver_for(box, server=server, ca=other.read_text())).endswith("; name its CA with --ca-file")
        assert send(receiver_for(box, server=server, ca=ours.read_text())) == ""
        assert "offers no TLS" in send(receiver_for(plain, ca=ours.read_text()))
    assert (len(box.mails), len(plain.mails)) == (1, 0)


def test_a_webhook_server_is_verified_against_a_private_ca(tmp_path: Path) -> None:
    """Without the CA, sending fails with an error that suggests `--ca-file`."""
    tls, certificate = certified(tmp_path)
    with Hook(tls=tls) as hook:
        assert send(Receiver(kind="webhook", to=hook.url)).endswith("; name its CA with --ca-file")
        assert send(Receiver(kind="webhook", to=hook.url, ca=certificate.read_text())) == ""


@pytest.mark.named
def test_sending_waits_for_a_mail_server_that_is_slow_to_accept_the_content() -> None:
    """A content filter delays the reply to DATA by 17 s. Timing out and retrying would send the mail twice."""

    def slowly(content: bytes) -> str:
        time.sleep(17)
        return "250 OK"

    with Mailbox() as box:
        box.data_reply = slowly
        assert send(receiver_for(box)) == ""


def test_an_error_after_the_mail_is_accepted_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    """An error reply to QUIT does not fail the delivery, because a retry would send the mail twice."""

    async def closing(server: SMTP, argument: str) -> None:
        await server.push("421 shutting down")

    monkeypatch.setattr(SMTP, "smtp_QUIT", closing)
    with Mailbox() as box:
        assert send(receiver_for(box)) == ""


def test_the_error_for_a_required_smtp_login_suggests_the_login_options() -> None:
    with Mailbox(password="right") as box:
        assert send(receiver_for(box)).endswith("; give a user in --server, and a password with --password-file")
