"""Takes a screenshot of each page of the demo cluster, wide and narrow, light and dark, and checks it.

`python -m tests.browser.screenshots DIRECTORY [PAGE ...]`. A page is a name from `pages`, or a path such as
`/ui/jobs?q=backup`. The exit code is 1 if axe finds a problem or something is cut off.
"""

from __future__ import annotations

import argparse
import os
import re
import sys
import time
from itertools import product
from pathlib import Path

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page

from tests.browser.conftest import launched
from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.demo_jobs import ZONE
from tests.unit.api.api_fake import SECRETS

AS_ADMIN = {"Authorization": f"Bearer {SECRETS['admin']}"}

CUT_OFF = """() => {
  const width = document.documentElement.clientWidth, found = [];
  if (document.documentElement.scrollWidth > width) found.push('the page scrolls sideways');
  for (const one of document.querySelectorAll('body a, button, input, select, summary, th, td, h1, h2, p, svg text')) {
    const box = one.getBoundingClientRect();
    if (!one.checkVisibility() || !box.width || one.closest('pre, .skip, .unseen')) continue;
    const isNarrow = one.matches('input[type=search], input:not([type])') && box.width < 80;
    if (box.left < -1 || box.right > width + 1 || isNarrow) found.push(one.outerHTML.slice(0, 120));
  }
  return found;
}"""
"""Finds what lies outside the window, and text fields that are too narrow to type in."""


def pages(cluster: DemoCluster) -> dict[str, str]:
    """The path of each page, by the name of its screenshots."""

    def last_run(name: str) -> str:
        return "/ui/runs/" + next(row.run_id for row in reversed(cluster.rows) if row.uid == cluster.uids[name])

    return {
        "overview": "/ui/",
        "upcoming": "/ui/upcoming",
        "jobs": "/ui/jobs",
        "job": "/ui/jobs/photos-to-usb",
        "job-chain": "/ui/jobs/restic-backup",
        "job-overdue": "/ui/jobs/mail-fetch",
        "job-asleep": "/ui/jobs/podcast-download",
        "job-warning": "/ui/jobs/gitea-mirror",
        "run-warning": last_run("gitea-mirror"),
        "run": last_run("apt-upgrade"),
        "run-chain": last_run("restic-backup"),
        "run-offline": last_run("transcode"),
        "edit": "/ui/jobs/restic-backup/edit",
        "new": "/ui/new",
        "import": "/ui/import",
        "calendars": "/ui/calendars",
        "calendar": "/ui/calendars/holidays",
        "history": "/ui/history",
        "machines": "/ui/machines",
        "machine": "/ui/machines/nas",
        "machine-offline": "/ui/machines/media",
        "machine-asleep": "/ui/machines/laptop",
        "settings": "/ui/settings",
        "receiver": "/ui/receivers/phone",
        "receiver-edit": "/ui/settings?edit=phone",
        "secret": "/ui/secrets/RESTIC_PASSWORD",
        "audit": "/ui/audit",
        "changes": "/ui/changes",
        "docs": "/docs",
        "login": "/ui/login",
        "remember": "/ui/remember",
        "not-found": "/ui/nothing",
    }


def problems(page: Page, *, axe: bool = True) -> list[str]:
    """What is cut off, and what axe finds. axe needs a browser context with `bypass_csp`."""
    violations = Axe().run(page).response["violations"] if axe else []
    found = [f"{one['id']}: {node['html'][:120]}" for one in violations for node in one["nodes"][:3]]
    return found + [f"cut off: {one}" for one in page.evaluate(CUT_OFF)[:3]]


def use_demo_zone() -> None:
    """Pages show times in the zone of the agent's machine, which is this process."""
    os.environ["TZ"] = ZONE
    time.tzset()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("pages", nargs="*", metavar="PAGE")
    parser.add_argument("--width", type=int, action="append", help="default: 1280 and 390")
    parser.add_argument("--scheme", choices=("light", "dark"), action="append", help="default: both")
    parser.add_argument("--no-axe", action="store_true", help="much faster")
    options = parser.parse_args()
    use_demo_zone()
    cluster, failed = DemoCluster(), False
    known = pages(cluster)
    with served(cluster) as url, launched() as browser, signed_in(browser, url, bypass_csp=True) as page:
        page.set_default_timeout(120_000)
        asked = page.request.post("/v1/login-links", data={"role": "operator"}, headers=AS_ADMIN)
        known["link"] = asked.json()["path"]
        for name in options.pages or known:
            response = page.goto(known.get(name, name))
            if response and not response.ok and name != "not-found":
                print(f"{name}: status {response.status}")
                failed = True
            for width, scheme in product(options.width or (1280, 390), options.scheme or ("light", "dark")):
                page.set_viewport_size({"width": width, "height": 800})
                page.emulate_media(color_scheme=scheme)
                file = options.directory / f"{re.sub('[^a-z0-9]+', '-', name).strip('-')}-{width}-{scheme}.png"
                page.screenshot(path=file, full_page=True)
                found = problems(page, axe=not options.no_axe)
                print(file, *found, sep="\n  ")
                failed = failed or bool(found)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
