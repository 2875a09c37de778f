"""A browser in the network of another machine signs in by the link of `meshcron ui --share`."""

import shutil
import time
from contextlib import contextmanager

import pytest
from playwright.sync_api import Error, sync_playwright

from tests.integration.agent.real_agent import wait_for
from tests.systemd.clusters import INSTALL

pytestmark = [pytest.mark.systemd, pytest.mark.named]

LINK_SECONDS = 600
MARGIN_SECONDS = 30


@contextmanager
def browser_on(machine, directory):
    """The system's Chromium, with the network of a test machine."""
    program = next(filter(None, map(shutil.which, ("chromium-headless-shell", "chromium", "chromium-browser"))))
    launcher = directory / "chromium"
    network = f"/run/netns/{machine.machines.namespace}-{machine.name}"
    launcher.write_text(f'#!/bin/sh\nexec nsenter --net={network} {program} "$@"\n')
    launcher.chmod(0o755)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=launcher, args=["--no-sandbox", "--no-proxy-server"])
        yield browser
        browser.close()


def visit(browser, url):
    """Open `url` in a new browser context that accepts the agent's own certificate."""
    page = browser.new_context(ignore_https_errors=True).new_page()
    page.goto(url)
    return page


def sign_in(browser, link):
    """Open a sign-in link in a new browser context, and press its button."""
    page = visit(browser, link)
    page.get_by_role("button", name="Sign in for 12 hours").click()
    page.wait_for_url("**/ui/")
    return page


def is_signed_in(page, base):
    page.goto(f"{base}/ui/jobs")
    return "/ui/login" not in page.url


def test_remembered_device_stays_signed_in_across_a_restart_until_revoked(machines, tmp_path):
    """`ui --share` prints a sign-in link that works without a restart of the agent. The link signs in one browser, and
    cannot be used again, even after the agent restarts."""
    host, phone = machines.add_with_package(), machines.add()
    host.run(INSTALL)
    base, pid = f"https://{host.address}:8443", host.run("systemctl show -p MainPID meshcron")
    shared = host.attempt("meshcron ui --share")
    print(shared.stdout, shared.stderr)
    link = shared.stdout.strip()
    assert (link.partition("/ui/")[0], host.run("systemctl show -p MainPID meshcron")) == (base, pid)
    served = phone.run(f"openssl s_client -connect {host.address}:8443 | openssl x509 -noout -fingerprint -sha256")
    assert served.strip().partition("=")[2] in shared.stderr.splitlines()
    assert phone.attempt(f"curl -s http://{host.address}:8080/health").returncode == 7
    phone.run("cat >trusted.pem", stdin=host.run("meshcron certificate"))
    phone.run(f"curl -sSf --cacert trusted.pem '{link}'")
    by_name = f"curl -sk -o /dev/null -w '%{{http_code}}' {base}/ui/login -H Host:"
    assert [phone.run(by_name + name) for name in ("m1.local:8443", "other.example:8443")] == ["200", "403"]

    with browser_on(phone, tmp_path) as browser:
        with pytest.raises(Error, match="ERR_CERT_AUTHORITY_INVALID"):
            browser.new_page().goto(link)
        page = visit(browser, link)
        assert "operator" in page.inner_text("main")
        page.get_by_label("Name of this device").fill("phone")
        page.get_by_role("button", name="Sign in for 30 days").click()
        page.wait_for_url(f"{base}/ui/")
        assert (is_signed_in(page, base), "has been used" in visit(browser, link).inner_text("main")) == (True, True)

        host.run("systemctl restart meshcron")
        wait_for(lambda: host.attempt("meshcron token list").returncode == 0, "the agent", 60)
        assert (is_signed_in(page, base), "has been used" in visit(browser, link).inner_text("main")) == (True, True)

        admin = sign_in(browser, host.run("meshcron ui --share --role admin").strip())
        admin.goto(f"{base}/ui/settings")
        admin.get_by_role("button", name="Revoke phone").click()
        admin.get_by_role("button", name="Revoke", exact=True).click()
        admin.get_by_text("(this device)").wait_for()
        assert (is_signed_in(page, base), is_signed_in(admin, base)) == (False, True)

        host.run("meshcron ui --unshare")
        with pytest.raises(Error, match="ERR_CONNECTION_REFUSED"):
            admin.goto(base)
    assert "SSL Error" not in host.journal()


def test_sign_in_link_expires_after_ten_minutes(machines, tmp_path):
    """A link that is opened 30 s before its expiry signs a browser in. A link opened after its expiry does not."""
    host, phone = machines.add_with_package(), machines.add()
    host.run(INSTALL)
    late, timely = (host.run("meshcron ui --share").strip() for _ in range(2))
    end, base = time.monotonic() + LINK_SECONDS, f"https://{host.address}:8443"
    with browser_on(phone, tmp_path) as browser:
        time.sleep(max(0, end - MARGIN_SECONDS - time.monotonic()))
        assert is_signed_in(sign_in(browser, timely), base)
        time.sleep(max(0, end - time.monotonic()))
        page = visit(browser, late)
        assert ("has expired" in page.inner_text("main"), is_signed_in(page, base)) == (True, False)


def test_the_printed_line_of_a_monitor_reaches_the_shared_page_from_another_machine(machines):
    host, router = machines.add_with_package(), machines.add()
    host.run(f"{INSTALL} && meshcron ui --share")
    added = host.attempt("meshcron monitor add router @daily")
    assert added.stdout.startswith(f"https://{host.address}:8443/ping/")
    [line] = [one for one in added.stderr.splitlines() if "your-task" in one]
    router.run(line.replace("your-task", "true"))
    assert [run["status"] for run in host.json("meshcron history router --json")] == ["success"]
