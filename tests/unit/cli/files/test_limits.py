"""Input that is too large, or costly to parse, is refused early and by name."""

from __future__ import annotations

import time

import pytest

from meshcron.cli.files.job_files import Wrong, parse

COSTLY = {
    "keys.json": (lambda: "{" + "".join(f'"k{n}":1,' for n in range(40_000)) + '"k39999":1}', "appears twice"),
    "list.yaml": (lambda: "- 1\n" * 1_500_000, "more than 100000 entries"),
    "documents.yaml": (lambda: "---\n" * 1_500_000, "more than 100000 entries"),
    "list.json": (lambda: "[" + "{}," * 500_000 + "{}]", "has no name"),
    "list.toml": (lambda: "a = [" + "1, " * 2_000_000 + "]", "too many values"),
    "blanks.toml": (lambda: 'a = """\n[jobs.a' + " " * 100_000 + 'b\n"""', "has no name"),
}


@pytest.mark.slow
@pytest.mark.parametrize("file", COSTLY)
def test_a_costly_file_takes_little_cpu_time(file: str) -> None:
    make, error = COSTLY[file]
    data = make().encode()
    began = time.process_time()
    with pytest.raises(Wrong, match=error):
        parse(file, data)
    assert time.process_time() - began < 2
