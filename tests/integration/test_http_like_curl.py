"""HTTP jobs and webhooks choose a proxy, log in and use TLS as curl does.

Every test also runs with curl, which shows that the expected result is curl's. tests/netns/test_http_connections.py
does the same for faulty networks.
"""

from __future__ import annotations

import base64
import os
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from meshcron.domain.notices import Receiver
from tests.certificates import certificate
from tests.integration.api.nginx import reserved
from tests.integration.notify import messages
from tests.integration.notify.loopback import WAIT_SECONDS, Hook
from tests.integration.runtime.http_paths import PATHS, PROGRAM, SENDER, sending
from tests.programs import required
from tests.tinyproxy import tinyproxy

CURL, WEBHOOK = "curl", "webhook"


@pytest.fixture(scope="module")
def identity(tmp_path_factory):
    """The certificate and key of the test's servers, and of the client that needs one."""
    return certificate(tmp_path_factory.mktemp("tls"), "IP:127.0.0.1,DNS:localhost")


@pytest.fixture
def tls(identity):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*identity)
    return context


@pytest.fixture(scope="module")
def proxy(tmp_path_factory):
    with tinyproxy(tmp_path_factory.mktemp("proxy")) as address:
        yield address


@pytest.fixture(scope="module", params=[CURL, *PATHS, WEBHOOK])
def post(request, identity):
    """A function that sends a POST with one client and the given variables, and returns whether it has succeeded."""
    certificate_file, key_file = map(str, identity)

    def with_curl(url, *, curl_options=(), has_certificate=False, **env):
        options = ["--fail", "--location", "--cacert", certificate_file, "--data", "a=1", *curl_options]
        options += ["--cert", certificate_file, "--key", key_file] if has_certificate else []
        command = [required("curl"), "--disable", "--silent", "--show-error", *options, url]
        return subprocess.run(command, env=env, check=False).returncode == 0

    def with_job(url, *, curl_options=(), has_certificate=False, **env):
        config = {"method": "POST", "url": url, "body": "a=1", "tlsNoVerifyPeer": "true"}
        if has_certificate:
            config |= {"tlsCertificateFile": certificate_file, "tlsCertificateKeyFile": key_file}
        code, output = send_job(config, env)
        print(output)
        return code == 0

    def with_webhook(url, *, curl_options=(), **env):
        with pytest.MonkeyPatch.context() as patch:
            for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
                patch.delenv(name)
            for name, value in {**env, "SSL_CERT_FILE": certificate_file}.items():
                patch.setenv(name, value)
            error = messages.send(Receiver(kind="webhook", to=url))
        print(error)
        return not error

    with sending(request.param) as send_job:
        yield {CURL: with_curl, PROGRAM: with_job, SENDER: with_job, WEBHOOK: with_webhook}[request.param]


def logins(hook):
    """The decoded login of each request to a server, or None."""
    headers = [request.headers.get("authorization") for request in hook.requests]
    return [header and base64.b64decode(header.removeprefix("Basic ")) for header in headers]


def redirecting(location):
    """The responses of a server that redirects `/old` to what `location` returns."""
    return lambda request: (307, {"Location": location()}, b"") if request.path == "/old" else (200, {}, b"")


@pytest.mark.parametrize(
    ("host", "variables", "is_proxied"),
    [
        ("127.0.0.1", {}, True),
        ("127.0.0.1", {"no_proxy": "127.0.0.0/8"}, False),
        ("127.0.0.1", {"NO_PROXY": "example.org, 127.0.0.0/30"}, False),
        ("127.0.0.1", {"no_proxy": "fd00::/8,127.0.0.9/24"}, False),
        ("127.0.0.1", {"no_proxy": "10.0.0.0/8,127.0.0.2/31"}, True),
        ("127.0.0.1", {"no_proxy": "127.0.0.1"}, False),
        ("127.0.0.1", {"no_proxy": "127.0.0.10"}, True),
        ("127.0.0.1", {"no_proxy": "*"}, False),
        ("127.0.0.1", {"no_proxy": "example.org", "NO_PROXY": "*"}, True),
        ("localhost", {"no_proxy": "example.org,LOCALHOST"}, False),
        ("localhost", {"no_proxy": ".localhost"}, False),
        ("localhost", {"no_proxy": "host"}, True),
        ("localhost", {"no_proxy": "127.0.0.0/8"}, True),
    ],
)
def test_no_proxy_exempts_names_addresses_and_networks(post, proxy, host, variables, is_proxied):
    with Hook() as hook:
        assert post(hook.url.replace("127.0.0.1", host), http_proxy=f"http://me:right@{proxy}", **variables)
    assert ["via" in request.headers for request in hook.requests] == [is_proxied]


@pytest.mark.parametrize("post", [CURL, *PATHS], indirect=True)
@pytest.mark.parametrize(
    ("variables", "is_proxied"),
    [
        ({"all_proxy": "me:right@{}"}, True),
        ({"ALL_PROXY": "http://me:right@{}", "https_proxy": "me:wrong@{}"}, True),
        ({"all_proxy": "me:right@{}", "http_proxy": ""}, True),
        ({"all_proxy": "me:wrong@{}", "http_proxy": "me:right@{}"}, True),
        ({"all_proxy": "me:right@{}", "no_proxy": "127.0.0.1"}, False),
    ],
)
def test_all_proxy_counts_if_the_scheme_has_no_proxy(post, proxy, variables, is_proxied):
    with Hook() as hook:
        assert post(hook.url, **{name: value.format(proxy) for name, value in variables.items()})
    assert ["via" in request.headers for request in hook.requests] == [is_proxied]


@pytest.mark.parametrize("post", [WEBHOOK], indirect=True)
def test_all_proxy_of_the_agent_holds_up_no_notification(post, proxy):
    """Unlike with curl. That variable usually names a SOCKS proxy, which a webhook cannot use."""
    with Hook() as hook:
        assert post(hook.url, all_proxy=f"socks5://{proxy}")


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize(
    ("prefix", "is_accepted"),
    [
        ("http://me:right@", True),
        ("me:right@", True),
        ("HTTP://m%65:%72ight@", True),
        ("me:wrong@", False),
        ("", False),
    ],
)
def test_the_proxy_and_the_server_each_get_their_own_login(post, proxy, tls, scheme, prefix, is_accepted):
    with Hook(tls=tls if scheme == "https" else None) as hook:
        url = hook.url.replace("//", "//you:sesame@")
        assert post(url, **{f"{scheme}_proxy": prefix + proxy}) == is_accepted
    assert logins(hook) == [b"you:sesame"] * is_accepted
    assert not any("proxy-authorization" in request.headers for request in hook.requests)


@pytest.mark.parametrize("scheme", ["https", "socks5"])
def test_a_proxy_of_another_kind_gets_no_password_in_clear_text(post, proxy, tls, scheme):
    """The proxy speaks only plain HTTP, and would accept the login. It makes curl wait for a handshake."""
    with Hook(tls=tls) as hook:
        assert not post(hook.url, curl_options=["--max-time", "0.5"], https_proxy=f"{scheme}://me:right@{proxy}")
    assert hook.requests == []


@pytest.mark.parametrize(
    ("written", "received"),
    [
        ("TOKEN@", b"TOKEN:"),
        ("TOKEN:@", b"TOKEN:"),
        (":TOKEN@", b":TOKEN"),
        ("me:a:b@", b"me:a:b"),
        ("me%40example.org:p%2Fw+%C3%A4@", "me@example.org:p/w+ä".encode()),
        ("me:%E4@", b"me:\xe4"),
        ("", None),
    ],
)
def test_the_login_of_a_url_becomes_basic_authentication(post, written, received):
    with Hook() as hook:
        assert post(hook.url.replace("//", f"//{written}"))
    assert logins(hook) == [received]


def test_the_login_follows_a_redirect_only_on_its_server(post):
    with Hook() as other, Hook(redirecting(lambda: target)) as hook:
        for target in ("/new", f"{hook.url}/new", f"{other.url}/new"):  # noqa: B007 - the server reads it
            assert post(hook.url.replace("//", "//me:sesame@") + "/old")
    assert (logins(hook), logins(other)) == ([b"me:sesame"] * 5, [None])


def test_the_proxy_is_chosen_again_after_a_redirect(post, proxy):
    with Hook() as other, Hook(redirecting(lambda: other.url.replace("127.0.0.1", "localhost") + "/old")) as hook:
        assert post(f"{hook.url}/old", http_proxy=f"me:right@{proxy}", no_proxy="localhost")
    seen = [(request.headers.keys() & {"via", "proxy-authorization"}) for request in hook.requests + other.requests]
    assert seen == [{"via"}, set()]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("status", [301, 302, 307, 308])
def test_a_request_does_not_leave_https_for_another_server(post, tls, host, status):
    """curl needs an option for this."""
    with Hook() as plain:
        location = {"Location": plain.url.replace("127.0.0.1", host) + "/in?key=secret"}
        with Hook(lambda _: (status, location, b""), tls=tls) as hook:
            assert not post(f"{hook.url}/in?key=secret", curl_options=["--proto-redir", "=https"])
    assert (len(hook.requests), plain.requests) == (1, [])


def test_a_redirect_to_http_on_the_same_server_stays_on_https(post, identity, tmp_path):
    """The application behind nginx does not know of TLS. curl does the same for a server that uses HSTS."""
    with reserved(tmp_path) as nginx, Hook(redirecting(lambda: f"http://localhost:{nginx.port}/new")) as application:
        for source, name in zip(identity, ("certificate.pem", "key.pem"), strict=True):
            (tmp_path / name).write_bytes(source.read_bytes())
        hsts = "add_header Strict-Transport-Security max-age=60;"
        with nginx.serving(f"location / {{ proxy_pass {application.url}; {hsts} }}"):
            assert post(f"https://localhost:{nginx.port}/old", curl_options=["--hsts", ""])
    first, second = application.requests
    assert (second.method, second.path, second.body) == ("POST", "/new", first.body)


def ask_for_certificate_late(listener, tls):
    """Serve one request as Apache does with `SSLVerifyClient` in a location. Returns the client's certificate."""
    with tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
        connection.settimeout(WAIT_SECONDS)
        with connection.makefile("rb") as request:
            headers = dict(line.lower().partition(b":")[::2] for line in iter(request.readline, b"\r\n"))
            request.read(int(headers[b"content-length"]))
        connection.verify_client_post_handshake()  # raises SSLError unless the client has offered it
        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        with suppress(ssl.SSLEOFError, ConnectionError):
            connection.recv(1)  # reads the certificate, until the client closes the connection
        return connection.getpeercert()


@pytest.mark.parametrize(
    ("post", "has_certificate"),
    [(CURL, True), (PROGRAM, True), *((name, False) for name in (CURL, *PATHS, WEBHOOK))],
    indirect=["post"],
)
def test_a_server_can_ask_for_the_client_certificate_after_the_handshake(post, tls, identity, has_certificate):
    """A client without a certificate, such as a webhook, says so, and the server decides."""
    tls.minimum_version, tls.verify_mode, tls.post_handshake_auth = ssl.TLSVersion.TLSv1_3, ssl.CERT_OPTIONAL, True
    # After an error, OpenSSL withholds the certificate. So the client may close without notice, and gets no tickets.
    tls.options, tls.num_tickets = tls.options | ssl.OP_IGNORE_UNEXPECTED_EOF, 0
    tls.load_verify_locations(identity[0])
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as server:
        listener.settimeout(WAIT_SECONDS)
        served = server.submit(ask_for_certificate_late, listener, tls)
        url = f"https://127.0.0.1:{listener.getsockname()[1]}/"
        assert post(url, has_certificate=True) if has_certificate else post(url)
        assert bool(served.result()) == has_certificate
