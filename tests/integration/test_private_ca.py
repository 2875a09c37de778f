"""Every TLS client accepts a CA from plain `openssl req -x509`, which has no key usage extension.

Python rejects such a CA by default.
"""

import asyncio
import json
import ssl
import subprocess
from contextlib import suppress
from email.message import EmailMessage

import pytest

from meshcron.cli.base.client import Client
from meshcron.cli.base.failures import Failure
from meshcron.cli.base.local import ApiAccess
from meshcron.cli.files.import_dkron import _dkron_jobs
from meshcron.domain.notices import Message, Notice, Receiver
from meshcron.runtime.etcd.connection import Connection
from meshcron.runtime.etcd.errors import TlsFailed
from meshcron.runtime.etcd.settings import EtcdSettings, _context
from meshcron.runtime.notify import Undelivered
from meshcron.runtime.notify.draft import Draft
from meshcron.runtime.notify.http_client import HttpClient
from meshcron.runtime.notify.smtp import hand_over
from meshcron.runtime.notify.through_apprise import send_through_apprise
from meshcron.runtime.processes.http_context import OwnProcess
from meshcron.runtime.processes.http_request import why_failed
from meshcron.runtime.processes.launch import HTTP_REQUEST
from meshcron.text.etcd_url import ledger
from tests.integration.notify.loopback import Hook, Mailbox


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A CA, and the certificates of three servers: a valid one, one for another name, and one from an unknown CA."""
    directory = tmp_path_factory.mktemp("ca")
    server = "-addext basicConstraints=CA:FALSE -CA {0}.pem -CAkey {0}.key -addext subjectAltName={1}".format
    for name, options in {
        "ca": "",
        "other": "",
        "valid": server("ca", "IP:127.0.0.1"),
        "wrong-name": server("ca", "DNS:nas.lan"),
        "unknown-ca": server("other", "IP:127.0.0.1"),
    }.items():
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem"
        subprocess.run(f"{command} {options}".split(), cwd=directory, check=True, capture_output=True)
    return directory


@pytest.fixture(autouse=True)
def system_trusts_the_ca(files, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(files / "ca.pem"))
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(files / "ca.pem"))
    monkeypatch.setenv("no_proxy", "*")


def serving(files, name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / f"{name}.pem", files / f"{name}.key")
    return context


def webhook(url):
    asyncio.run(HttpClient(["127.0.0.1"], lambda: 0).send(Receiver(kind="webhook", to=url), url, {}, b"{}"))


def apprise(url):
    draft = Draft(
        Message(id="1", receiver="me", notices=(Notice(event="failure", job="dump", at_wall_us=0),)), "", "UTC"
    )
    asyncio.run(send_through_apprise(Receiver(kind="apprise", to=url.replace("https", "jsons")), draft))


def command_line(url):
    Client(ApiAccess(url, "token")).get("/")


def http_job(url):
    why_failed({"url": url}, OwnProcess())


def http_job_program(url):
    subprocess.run(HTTP_REQUEST, input=json.dumps({"url": url}), text=True, check=False)


def etcd(url):
    _context.cache_clear()
    settings = EtcdSettings(ledger("ledger", url.replace("https", "etcds") + "/cron"))
    connection = Connection(settings, settings.url.endpoints[0])
    try:
        connection.request("/version", None, {}, 20)
    finally:
        connection.close()


CERTIFICATES = {"valid": 1, "wrong-name": 0, "unknown-ca": 0}
"""How many requests a server with each certificate receives."""


@pytest.mark.parametrize("send", [webhook, apprise, command_line, _dkron_jobs, http_job, http_job_program, etcd])
def test_an_https_client_accepts_the_ca_but_neither_a_wrong_name_nor_an_unknown_ca(files, send):
    received = {}
    for name in CERTIFICATES:
        with Hook(lambda _: (200, {}, b"[]"), tls=serving(files, name)) as server:
            with suppress(Undelivered, Failure, TlsFailed):
                send(server.url)
            received[name] = len(server.requests)
    assert received == CERTIFICATES


def test_the_mail_client_accepts_the_ca_but_neither_a_wrong_name_nor_an_unknown_ca(files):
    mail, received = EmailMessage(), {}
    mail["From"] = to = "ops@example.org"
    for name in CERTIFICATES:
        with Mailbox(password="secret", tls=serving(files, name)) as server, suppress(Undelivered):
            address = f"smtps://ops@127.0.0.1:{server.port}"
            hand_over(mail, [to], Receiver(kind="mail", to=to, server=address, password="secret"))
        received[name] = len(server.mails)
    assert received == CERTIFICATES
