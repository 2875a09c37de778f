"""`python -m tests.browser.picture` writes docs/page.png: the Overview of the demo cluster, for the README."""

from __future__ import annotations

from tests.browser.conftest import launched
from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.demo_jobs import ASLEEP, PLANS
from tests.browser.screenshots import use_demo_zone
from tests.integration.agent.real_agent import ROOT

WINDOW = {"width": 1280, "height": 800}

OMITTED = ("immich-face-detection", "jellyfin-scan", "mail-fetch", "transcode")
"""The picture shows an ordinary morning, without the offline machine and the jobs that hang or cannot run."""


def main() -> None:
    use_demo_zone()
    cluster = DemoCluster([plan for plan in PLANS if plan.job.name not in OMITTED])
    cluster.failed = {ASLEEP}
    with (
        served(cluster) as url,
        launched() as browser,
        signed_in(browser, url, viewport=WINDOW, device_scale_factor=1.5) as page,
    ):
        footer = page.locator("footer").bounding_box()
        area = {"x": 0, "y": 0, "width": WINDOW["width"], "height": footer["y"] - 12}
        page.screenshot(path=ROOT / "docs" / "page.png", clip=area, full_page=True)


if __name__ == "__main__":
    main()
