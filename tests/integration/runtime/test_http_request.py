"""The program that sends the request of an http job, against a server on loopback."""

from __future__ import annotations

import json
import ssl
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from meshcron.runtime.processes.http_request import why_failed

FORM, JSON = "application/x-www-form-urlencoded", "application/json"


class Recorder(BaseHTTPRequestHandler):
    def do_POST(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        self.server.last = self
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@contextmanager
def serving(tls=None):
    with HTTPServer(("127.0.0.1", 0), Recorder) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.host = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture(scope="module")
def send():
    """Sends a POST and returns what the server received. HOST in the URL is the server."""
    with serving() as server:

        def post(url="http://HOST/", headers=(), body=""):
            url = url.replace("HOST", server.host)
            assert why_failed({"method": "POST", "url": url, "headers": json.dumps(headers), "body": body}) is None
            return server.last

        post.host = server.host
        yield post


@pytest.mark.parametrize(
    ("body", "headers", "media_type"),
    [
        ('{"a": 1}', [], JSON),
        (' [1, "ä"]\n', [], JSON),
        ('{"a": ${NUMBER}}', [], JSON),
        ('{"a": 1}', ["content-type: text/plain"], "text/plain"),
        ("a=1&b=2", [], FORM),
        ("[section]", [], FORM),
        ("7", [], FORM),
    ],
)
def test_the_default_content_type(send, monkeypatch, body, headers, media_type):
    monkeypatch.setenv("NUMBER", "7")
    assert send(body=body, headers=headers).headers.get_all("Content-Type") == [media_type]


@pytest.mark.slow
def test_a_private_ca_without_key_usage(tmp_path, monkeypatch):
    """Plain `openssl req -x509` makes such a CA. Python 3.13 refuses it, because create_default_context sets
    VERIFY_X509_STRICT ("What's New In Python 3.13"). The test sets that flag on every version."""
    new = "openssl req -x509 -newkey ed25519 -nodes"
    for arguments in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=other -keyout other.key -out other.pem",
        "-subj /CN=site -keyout site.key -out site.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run(f"{new} {arguments}".split(), cwd=tmp_path, check=True, capture_output=True)
    create = ssl.create_default_context

    def strict(**arguments):
        context = create(**arguments)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "site.pem", tmp_path / "site.key")
    with serving(tls) as server:

        def error(ca, host="127.0.0.1"):
            url = f"https://{host}:{server.server_port}/"
            return why_failed({"method": "POST", "url": url, "tlsRootCAsFile": ca and str(tmp_path / ca)})

        assert error("ca.pem") is None
        assert error("other.pem").endswith("Check that tlsRootCAsFile contains the CA that issued it")
        assert error("ca.pem", "localhost").endswith("Use a host name that the certificate lists")
        assert error("").endswith("Try: tlsRootCAsFile")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        assert error("") is None
