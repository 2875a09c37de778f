"""The request of an http job, on both paths, against a server on loopback."""

from __future__ import annotations

import base64
import json
import os
import ssl
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest

from meshcron.runtime.processes import http_context, http_request
from tests.integration.runtime.http_paths import PATHS, PROGRAM, SENDER, sending
from tests.programs import needs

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


def why_failed(config):
    return http_request.why_failed(config, http_context.OwnProcess())


@pytest.fixture(scope="module", params=PATHS)
def send(request):
    """Sends a POST and returns what the server received. HOST in the URL is the server."""
    with serving() as server, sending(SENDER) as send_by_sender:

        def post(url="http://HOST/", headers=(), body=""):
            url = url.replace("HOST", server.host)
            config = {"method": "POST", "url": url, "headers": json.dumps(headers), "body": body}
            if request.param == SENDER:
                assert send_by_sender(config, dict(os.environ))[0] == 0
            else:
                assert why_failed(config) is None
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
def test_the_default_content_type_depends_on_the_body(send, monkeypatch, body, headers, media_type):
    monkeypatch.setenv("NUMBER", "7")
    assert send(body=body, headers=headers).headers.get_all("Content-Type") == [media_type]


@pytest.mark.parametrize("send", [PROGRAM], indirect=True)
@pytest.mark.parametrize("url", ["http://HOST/", "${URL}"])
def test_plain_http_loads_no_certificates(send, monkeypatch, url):
    monkeypatch.setenv("URL", f"http://{send.host}/")
    monkeypatch.setattr(http_context, "client_context", lambda **_: pytest.fail("the CAs were loaded"))
    assert send(url).path == "/"


def test_a_host_name_with_an_empty_label_is_reported_as_invalid():
    """The error has a `reason`, which is only "label empty". No lookup takes place."""
    assert "the URL or a header is not valid" in why_failed({"method": "GET", "url": "http://shop..invalid/"})


@pytest.mark.slow
def test_a_private_ca_can_be_trusted_and_each_certificate_error_has_its_remedy(tmp_path, monkeypatch):
    new = "openssl req -x509 -newkey ed25519 -nodes"
    for arguments in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=other -keyout other.key -out other.pem",
        "-subj /CN=site -keyout site.key -out site.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1",
    ):
        subprocess.run(f"{new} {arguments}".split(), cwd=tmp_path, check=True, capture_output=True)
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


@pytest.mark.parametrize("value", ["a&b=c", "a#b", 'a"b', "a/b", "a?b", "a+b/c==", "a\\z", "100%", "[ä] @:", '%41&#/"'])
def test_a_variable_arrives_unchanged_in_the_url_headers_and_body(send, monkeypatch, value):
    monkeypatch.setenv("V", value)
    seen = send("http://me:${V}@HOST/x/${V}/y?v=${V}&last=1", ["X-V: ${V}"], '{"a\\"": "<${V}>", "last": 1}')
    url = urlsplit(seen.path)
    assert base64.b64decode(seen.headers["Authorization"].split()[1]).decode() == f"me:{value}"
    assert parse_qsl(url.query) == [("v", value), ("last", "1")]
    assert unquote(url.path) == f"/x/{value}/y"
    assert seen.headers["X-V"].encode("latin-1").decode() == value
    assert json.loads(seen.body) == {'a"': f"<{value}>", "last": 1}
    assert parse_qsl(send(body="v=${V}&last=1").body) == [("v", value), ("last", "1")]


@needs("jq")
@pytest.mark.parametrize("value", [r"C:\new", r"\\nas\backup", r"x\"y", r"\u00e4\/", "a\tb\x01\n", "ä😀"])
def test_a_value_in_a_json_string_is_escaped_as_by_jq(send, monkeypatch, value):
    monkeypatch.setenv("V", value)
    by_jq = subprocess.check_output(["jq", "-ncj", "--arg", "V", value, "{a: $V}"], encoding="utf-8")
    assert send(body='{"a":"${V}"}').body == by_jq


@pytest.mark.parametrize(
    ("url", "value", "path"),
    [
        ("${V}", "http://HOST/a/b?c=1&d=2", "/a/b?c=1&d=2"),
        ("${V}/c", "http://HOST/a", "/a/c"),
        ("http://${V}/c", "HOST/a", "/a/c"),
        ("http://HOST/services/${V}", "T0/B0/x:y", "/services/T0/B0/x:y"),
        ("http://HOST/${V}", "hook?token=1&a=2", "/hook?token=1&a=2"),
        ("http://HOST/?${V}", "a=1&b=2", "/?a=1&b=2"),
        ("http://HOST/?a=${V}", "x%26y+z", "/?a=x%26y+z"),
        ("http://HOST/?a=${V}", "12:00/x=\n", "/?a=12:00/x="),
    ],
)
def test_a_variable_that_holds_several_parts_of_a_url_is_not_escaped(send, monkeypatch, url, value, path):
    """For example, a variable may hold the whole URL, or a host and a path. A value that is already URL-encoded is not
    escaped again either."""
    monkeypatch.setenv("V", value.replace("HOST", send.host))
    assert send(url).path == path


@pytest.mark.parametrize(
    ("body", "headers", "value", "sent"),
    [
        ('{"a": ${V}}', [], '{"b": "c"}', '{"a": {"b": "c"}}'),
        ("${V}", [f"Content-Type: {JSON}"], '{"b": "c"}', '{"b": "c"}'),
        ('say "${V}"', [], 'a"&', 'say "a"&"'),
        ("a=${V}", ["Content-Type: text/plain"], "b&c", "a=b&c"),
    ],
)
def test_a_variable_is_not_escaped_in_a_plain_text_body_or_outside_a_json_string(
    send, monkeypatch, body, headers, value, sent
):
    monkeypatch.setenv("V", value)
    assert send(body=body, headers=headers).body == sent
