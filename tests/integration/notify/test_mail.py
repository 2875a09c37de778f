"""Mail to a real mail server on loopback."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP
from msgspec.structs import replace

from meshcron.domain.notices import Receiver, SendResult
from tests.certificates import certificate
from tests.integration.notify.loopback import Mailbox
from tests.integration.notify.messages import FAILED, MESSAGE, attempt, send, sender
from tests.ports import free_port

OPS = "ops@example.org"


def by(box: Mailbox, **more: Any) -> Receiver:
    return Receiver(kind="mail", to=OPS, **{"server": f"smtp://127.0.0.1:{box.port}", **more})


def test_a_failure_arrives_as_a_mail_that_a_phone_shows() -> None:
    """Plain text, with the reason, the last lines and a link. Nobody's holiday message answers it."""
    with Mailbox() as box:
        assert send(by(box)) == ""
        [mail] = box.mails
    assert mail["Subject"] == "backup failed on db1"
    assert (mail["From"], mail["To"], mail["Message-ID"]) == ("meshcron <meshcron@example.org>", OPS, "<m1@meshcron>")
    assert mail["Date"] == "Tue, 01 Jan 2030 00:00:00 +0000"
    assert mail["Auto-Submitted"] == "auto-generated"
    assert mail.get_content_type() == "text/plain"
    assert mail.get_content() == (
        "backup failed on db1.\n"
        "Reason: exit code 2\n"
        "When: Tue 1 Jan, 00:00 UTC, for 1 min 20 s\n"
        "Last success: Mon 31 Dec, 00:00 UTC.\n"
        "\n"
        "Last lines of its output:\n"
        "  connecting\n"
        "  pg_dump: Verbindung verweigert: Münster\n"
        "\n"
        "Read more: http://one.lan:8080/ui/runs/r1?of=x1\n"
    )


def test_a_repeated_try_has_the_same_id() -> None:
    """Also from an agent of another name."""
    with Mailbox() as box:
        receiver = by(box, sender="cron@example.org")
        assert (send(receiver), send(receiver)) == ("", "")
    assert [mail["Message-ID"] for mail in box.mails] == ["<m1@example.org>"] * 2


def test_the_owner_of_a_job_gets_it_instead() -> None:
    """Several addresses are separated by commas. One that the server refuses keeps nothing from the others."""
    with Mailbox() as box:
        box.refuses["gone@example.org"] = "550 no such user"
        result = attempt(by(box), to="ann@example.org, gone@example.org,bob@example.org")
    error = f"127.0.0.1:{box.port} refuses mail to gone@example.org: 550 no such user; the other recipients got it"
    assert result == SendResult(error, is_final=True)
    assert [mail["X-Recipients"] for mail in box.mails] == ["ann@example.org, bob@example.org"]


def test_a_test_names_every_refused_recipient() -> None:
    """Whether or not another recipient is accepted."""
    with Mailbox() as box:
        box.refuses = {"ann@example.org": "450 greylisted", "bob@example.org": "550 no such user"}
        for others in ("", f",{OPS}"):
            error = send(by(box), to=f"ann@example.org,bob@example.org{others}")
            assert "ann@example.org: 450 greylisted" in error
            assert "bob@example.org: 550 no such user" in error


def test_only_a_deferred_recipient_is_retried() -> None:
    """Nobody gets the mail twice, and the permanent error is still reported at the end."""
    agent, message = sender(), replace(MESSAGE, to=f"{OPS},ann@example.org,bob@example.org")
    with Mailbox() as box:
        box.refuses = {"ann@example.org": "450 greylisted", "bob@example.org": "550 no such user"}
        for _ in range(2):
            result = asyncio.run(agent.deliver(message, by(box)))
            assert (result.is_final, result.is_partial, "ann@example.org: 450" in result.error) == (False, True, True)
        box.refuses.clear()
        result = asyncio.run(agent.deliver(message, by(box)))
    assert (result.is_final, "ann@" in result.error, "bob@example.org: 550" in result.error) == (True, False, True)
    assert [mail["X-Recipients"] for mail in box.mails] == [OPS, "ann@example.org"]


def test_a_deferred_mail_goes_before_the_next_one() -> None:
    """The leader has moved on to the next message, so that one full mailbox does not delay the other recipients."""
    agent, message = sender(), replace(MESSAGE, to=f"{OPS},ann@example.org")
    with Mailbox() as box:
        box.refuses["ann@example.org"] = "452 mailbox full"
        asyncio.run(agent.deliver(message, by(box)))
        asyncio.run(agent.deliver(replace(message, id="m2"), by(box)))
        box.refuses.clear()
        assert asyncio.run(agent.deliver(replace(message, id="m3"), by(box))) == SendResult()
    assert [(mail["Message-ID"][1:3], mail["X-Recipients"]) for mail in box.mails] == [
        ("m1", OPS),
        ("m2", OPS),
        ("m1", "ann@example.org"),
        ("m2", "ann@example.org"),
        ("m3", f"{OPS}, ann@example.org"),
    ]


def test_a_password_opens_the_server() -> None:
    """A wrong one is told as such, and is not in the answer."""
    with Mailbox(password="right") as box:
        server = f"smtp://ops@127.0.0.1:{box.port}"
        assert send(by(box, server=server, password="right")) == ""
        said = send(by(box, server=server, password="wrong"))
    assert said.startswith(f"127.0.0.1:{box.port} does not accept the user and the password: 535 ")
    assert "wrong" not in said
    assert len(box.mails) == 1


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")
@pytest.mark.parametrize("starttls", [True, False])
@pytest.mark.parametrize("password", ["right", "grün"])
def test_a_password_travels_only_in_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, password: str, *, starttls: bool
) -> None:
    """And only to a server with a valid certificate. Without a password any certificate does."""
    made, key = certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made, key)
    really = socket.getaddrinfo
    names = {"web1.lan": "127.0.0.1"}
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *more, **most: really(names.get(host, host), *more, **most))
    with Mailbox(password=password, tls=context, starttls=starttls) as box, Mailbox(password=password) as plain:
        scheme = "smtp" if starttls else "smtps"
        receiver = by(box, server=f"{scheme}://ops@web1.lan:{box.port}", password=password)
        assert send(receiver).startswith(f"the certificate of web1.lan:{box.port} is not valid: self-signed")
        monkeypatch.setenv("SSL_CERT_FILE", str(made))
        assert send(receiver) == ""
        said = send(by(plain, server=f"smtp://ops@web1.lan:{plain.port}", password=password))
    assert said == f"web1.lan:{plain.port} offers no TLS, so the password would be sent unencrypted"
    assert (len(box.mails), len(plain.mails)) == (1, 0)


def test_each_failure_names_its_cause() -> None:
    """No server, nobody there, no name."""
    port = free_port()
    assert (
        send(Receiver(kind="mail", to=OPS, server=f"127.0.0.1:{port}"))
        == f"no mail server is listening at 127.0.0.1:{port}"
    )
    with Mailbox() as box:
        box.refuses[OPS] = "550 no such user"
        assert send(by(box)) == f"127.0.0.1:{box.port} refuses mail to {OPS}: 550 no such user"
        assert send(by(box), to="no body").startswith("the mail has an invalid address")


def test_what_a_job_is_called_and_writes_stays_text() -> None:
    """No line of it becomes a header."""
    notice = replace(FAILED, agent="x\r\nBcc: all@example.org", output_tail="\x1b[31mred\n.\nQUIT\n")
    with Mailbox() as box:
        assert send(by(box), notices=(notice,)) == ""
    assert box.mails[0]["Subject"] == "backup failed on x Bcc: all@example.org"
    assert box.mails[0]["X-Recipients"] == OPS
    assert "\n  red\n  .\n  QUIT\n" in box.mails[0].get_content()


@pytest.mark.parametrize("missing", ["auth_PLAIN", "auth_LOGIN"])
def test_a_password_outside_ascii(monkeypatch: pytest.MonkeyPatch, missing: str) -> None:
    """The server offers only LOGIN, or only PLAIN. Both carry the password in UTF-8."""
    monkeypatch.delattr(SMTP, missing)
    with Mailbox(password="grün€") as box:
        server = f"smtp://ops@127.0.0.1:{box.port}"
        assert send(by(box, server=server, password="grün€")) == ""
        said = send(by(box, server=server, password="weiß"))
    assert said.startswith(f"127.0.0.1:{box.port} does not accept the user and the password: 535 ")
    assert len(box.mails) == 1


def test_a_password_outside_ascii_needs_plain_or_login() -> None:
    """The server offers neither, and the error says so."""
    with Mailbox() as box:
        said = send(by(box, server=f"smtp://ops@127.0.0.1:{box.port}", password="grün"))
    why = "a user or password outside ASCII needs AUTH PLAIN or AUTH LOGIN"
    assert said == f"127.0.0.1:{box.port} cannot do what this mail needs: {why}"


@pytest.mark.parametrize(
    ("user", "host", "mailname", "expected"),
    [
        ("", "one", "", "meshcron@example.org"),
        ("", "localhost.localdomain", "", "meshcron@example.org"),
        ("", "one.local", "one\n", "meshcron@example.org"),
        ("", "one.example.net", "", "meshcron@one.example.net"),
        ("", "one.example.net", "example.com\n", "meshcron@example.com"),
        ("ops@", "one.example.net", "", OPS),
        ("cron@example.com@", "one", "", "cron@example.com"),
    ],
)
def test_the_default_sender_is_fully_qualified(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, user: str, host: str, mailname: str, expected: str
) -> None:
    """The user's own address, or the domain of the machine, or that of the recipient."""
    monkeypatch.setattr(socket, "getfqdn", lambda: host)
    if mailname:
        (tmp_path / "mailname").write_text(mailname)
    with Mailbox() as box:
        assert send(by(box, server=f"smtp://{user}127.0.0.1:{box.port}")) == ""
    assert box.mails[0]["From"] == f"meshcron <{expected}>"


def test_a_refused_sender_names_the_option() -> None:
    """Servers refuse a sender after MAIL, RCPT or DATA."""
    with Mailbox() as box:
        errors = [send(by(box, sender="cron@db1"))]
        box.data_reply = lambda content: "550 5.7.60 Client does not have permissions to send as this sender"
        errors.append(send(by(box)))
        box.refuses_sender = "553 not owned by user"
        errors.append(send(by(box)))
    assert [error.rpartition("; ")[2] for error in errors] == ["set another sender with --from"] * 3
