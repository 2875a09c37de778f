"""Mail to a real mail server on loopback."""

from __future__ import annotations

import shutil
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP
from msgspec.structs import replace

from meshcron.domain.constants import HOUR_US
from meshcron.domain.notices import Receiver, SendResult
from tests.certificates import certificate
from tests.integration.notify.loopback import Mailbox
from tests.integration.notify.messages import FAILED, attempt, send
from tests.ports import free_port

OPS = "ops@example.org"


def receiver_for(box: Mailbox, **more: Any) -> Receiver:
    return Receiver(kind="mail", to=OPS, **{"server": f"smtp://127.0.0.1:{box.port}", **more})


def test_a_failure_mail_is_plain_text_with_reason_output_and_link() -> None:
    """A failure mail has the reason, the last lines of output and a link. Its `Auto-Submitted` header prevents
    out-of-office replies."""
    with Mailbox() as box:
        assert send(receiver_for(box)) == ""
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


def test_a_resent_mail_has_the_same_message_id() -> None:
    """The Message-ID consists only of the notification's ID and the domain of the sender's address. It is therefore the
    same whichever agent sends the mail."""
    with Mailbox() as box:
        receiver = receiver_for(box, sender="cron@example.org")
        assert (send(receiver), send(receiver)) == ("", "")
    assert [mail["Message-ID"] for mail in box.mails] == ["<m1@example.org>"] * 2


def test_recipients_of_a_message_override_the_address_of_the_receiver() -> None:
    """A message can name its own recipients, such as the job's owners, separated by commas. If the server refuses one
    address, the others still get the mail."""
    with Mailbox() as box:
        box.refuses["gone@example.org"] = "550 no such user"
        result = attempt(receiver_for(box), to="ann@example.org, gone@example.org,bob@example.org")
    error = f"127.0.0.1:{box.port} refuses mail to gone@example.org: 550 no such user; the other recipients got it"
    assert result == SendResult(error, is_final=True)
    assert [mail["X-Recipients"] for mail in box.mails] == ["ann@example.org, bob@example.org"]


def test_the_send_error_names_every_refused_recipient() -> None:
    """The error lists each refused address with the server's reply, whether or not another recipient is accepted."""
    with Mailbox() as box:
        box.refuses = {"ann@example.org": "450 greylisted", "bob@example.org": "550 no such user"}
        for others in ("", f",{OPS}"):
            error = send(receiver_for(box), to=f"ann@example.org,bob@example.org{others}")
            assert "ann@example.org: 450 greylisted" in error
            assert "bob@example.org: 550 no such user" in error


@pytest.mark.parametrize("other", [OPS, "bob@example.org"])
def test_the_result_names_the_deferred_recipients_if_others_got_the_mail(other: str) -> None:
    with Mailbox() as box:
        box.refuses = {"ann@example.org": "450 greylisted", "bob@example.org": "550 no such user"}
        result = attempt(receiver_for(box), to=f"Ann <ann@example.org>,dev@example.org,{other}")
    assert (result.deferred, result.is_final) == (("ann@example.org",), other != OPS)


@pytest.mark.parametrize("password", ["wrong", ""])
def test_a_mail_is_kept_for_an_hour_after_a_refused_login(password: str) -> None:
    with Mailbox(password="right") as box:
        result = attempt(receiver_for(box, server=f"smtp://ops@127.0.0.1:{box.port}", password=password))
    assert (result.is_final, result.retry_after_us) == (False, HOUR_US)


def test_a_mail_is_kept_if_a_change_of_the_receiver_can_repair_the_error() -> None:
    """That holds for the receiver's own address and its sender, but not for the address of a job's owner."""
    with Mailbox() as box:
        box.refuses[OPS] = "554 relay access denied"
        results = [attempt(receiver_for(box)), attempt(receiver_for(box), to=OPS)]
        box.refuses_sender = "553 not owned by user"
        results.append(attempt(receiver_for(box)))
    assert [(bool(result.error), result.is_final) for result in results] == [(True, False), (True, True), (True, False)]


def test_smtp_login_succeeds_only_with_the_right_password() -> None:
    """The error for a wrong password says that the login failed, and does not contain the password."""
    with Mailbox(password="right") as box:
        server = f"smtp://ops@127.0.0.1:{box.port}"
        assert send(receiver_for(box, server=server, password="right")) == ""
        error = send(receiver_for(box, server=server, password="wrong"))
    assert error.startswith(f"127.0.0.1:{box.port} does not accept the user and the password: 535 ")
    assert "wrong" not in error
    assert len(box.mails) == 1


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificate")
@pytest.mark.parametrize("starttls", [True, False])
@pytest.mark.parametrize("password", ["right", "grün"])
def test_a_password_is_sent_to_a_remote_mail_server_only_over_verified_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, password: str, *, starttls: bool
) -> None:
    """No mail is sent with a password if the server has an untrusted certificate or offers no TLS."""
    cert_file, key = certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert_file, key)
    resolve = socket.getaddrinfo
    names = {"web1.lan": "127.0.0.1"}
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *more, **options: resolve(names.get(host, host), *more, **options)
    )
    with Mailbox(password=password, tls=context, starttls=starttls) as box, Mailbox(password=password) as plain:
        scheme = "smtp" if starttls else "smtps"
        receiver = receiver_for(box, server=f"{scheme}://ops@web1.lan:{box.port}", password=password)
        assert send(receiver).startswith(f"the certificate of web1.lan:{box.port} is not valid: self-signed")
        monkeypatch.setenv("SSL_CERT_FILE", str(cert_file))
        assert send(receiver) == ""
        error = send(receiver_for(plain, server=f"smtp://ops@web1.lan:{plain.port}", password=password))
    assert error == f"web1.lan:{plain.port} offers no TLS, so the password would be sent unencrypted"
    assert (len(box.mails), len(plain.mails)) == (1, 0)


def test_mail_errors_name_their_cause() -> None:
    """An unreachable server, an unknown recipient and an invalid address each give a specific error."""
    port = free_port()
    assert (
        send(Receiver(kind="mail", to=OPS, server=f"127.0.0.1:{port}"))
        == f"no mail server is listening at 127.0.0.1:{port}"
    )
    with Mailbox() as box:
        box.refuses[OPS] = "550 no such user"
        assert send(receiver_for(box)) == f"127.0.0.1:{box.port} refuses mail to {OPS}: 550 no such user"
        assert send(receiver_for(box), to="no body").startswith("the mail has an invalid address")
        assert send(receiver_for(box), to="ops@[10.0.0.1").startswith("the mail has an invalid address")


def test_agent_names_and_job_output_cannot_inject_headers_or_smtp_commands() -> None:
    """A line break in an agent name adds no mail header, and a line with only a dot in the output does not end the
    mail."""
    notice = replace(FAILED, agent="x\r\nBcc: all@example.org", output_tail="\x1b[31mred\n.\nQUIT\n")
    with Mailbox() as box:
        assert send(receiver_for(box), notices=(notice,)) == ""
    assert box.mails[0]["Subject"] == "backup failed on x Bcc: all@example.org"
    assert box.mails[0]["X-Recipients"] == OPS
    assert "\n  red\n  .\n  QUIT\n" in box.mails[0].get_content()


@pytest.mark.parametrize("missing", ["auth_PLAIN", "auth_LOGIN"])
def test_a_non_ascii_password_works_with_auth_plain_and_auth_login(
    monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    """The server offers only LOGIN, or only PLAIN. Both mechanisms carry the password in UTF-8."""
    monkeypatch.delattr(SMTP, missing)
    with Mailbox(password="grün€") as box:
        server = f"smtp://ops@127.0.0.1:{box.port}"
        assert send(receiver_for(box, server=server, password="grün€")) == ""
        error = send(receiver_for(box, server=server, password="weiß"))
    assert error.startswith(f"127.0.0.1:{box.port} does not accept the user and the password: 535 ")
    assert len(box.mails) == 1


def test_a_non_ascii_password_needs_auth_plain_or_auth_login() -> None:
    """If the server offers neither mechanism, the error names both."""
    with Mailbox() as box:
        error = send(receiver_for(box, server=f"smtp://ops@127.0.0.1:{box.port}", password="grün"))
    why = "a user or password outside ASCII needs AUTH PLAIN or AUTH LOGIN"
    assert error == f"127.0.0.1:{box.port} cannot do what this mail needs: {why}"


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
    """The default sender is the SMTP user if that is a mail address. Otherwise it uses the machine's domain or, failing
    that, the recipient's."""
    monkeypatch.setattr(socket, "getfqdn", lambda: host)
    if mailname:
        (tmp_path / "mailname").write_text(mailname)
    with Mailbox() as box:
        assert send(receiver_for(box, server=f"smtp://{user}127.0.0.1:{box.port}")) == ""
    assert box.mails[0]["From"] == f"meshcron <{expected}>"


def test_the_error_for_a_refused_sender_suggests_the_from_option() -> None:
    """The error suggests `--from` whether the server refuses the sender after MAIL, RCPT or DATA."""
    with Mailbox() as box:
        errors = [send(receiver_for(box, sender="cron@db1"))]
        box.data_reply = lambda content: "550 5.7.60 Client does not have permissions to send as this sender"
        errors.append(send(receiver_for(box)))
        box.refuses_sender = "553 not owned by user"
        errors.append(send(receiver_for(box)))
    assert [error.rpartition("; ")[2] for error in errors] == ["set another sender with --from"] * 3
