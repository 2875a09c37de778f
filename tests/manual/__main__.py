"""Rewrites the generated parts of the documentation. `scripts/manual` runs this, and unit tests check the pages."""

from __future__ import annotations

from tests.manual import api_reference, cli_reference, config_reference, diagrams, job_reference

for reference in (api_reference, cli_reference, config_reference, job_reference):
    reference.PAGE.write_text(reference.page(), encoding="utf-8")
for path in diagrams.PAGES:
    path.write_text(diagrams.drawn(path.read_text(encoding="utf-8")), encoding="utf-8")
