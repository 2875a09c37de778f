"""All targets of the fuzzer, by name."""

from __future__ import annotations

from tests.fuzz.targets import binary_formats, imports, jobs, output, receivers, settings, times

TARGETS = {
    **times.TARGETS,
    **jobs.TARGETS,
    **imports.TARGETS,
    **receivers.TARGETS,
    **settings.TARGETS,
    **binary_formats.TARGETS,
    **output.TARGETS,
}
