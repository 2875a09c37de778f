"""Parsing of job files in YAML, JSON and TOML, and the errors for mistakes in them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from meshcron.cli.files.apply import _yaml
from meshcron.cli.files.job_files import FileError, parse, read_jobs
from meshcron.text import yaml_text, yaml_writer

JOB = {"name": "backup", "schedule": "0 3 * * *", "command": "pg_dumpall", "tags": {"role": "db"}}

YAML = """\
jobs:
- name: backup
  schedule: 0 3 * * *
  command: pg_dumpall
  tags:
    role: db
"""
JSON = (
    '{"jobs": [\n\t{"name": "backup", "schedule": "0 3 * * *", "command": "pg_dumpall", "tags": {"role": "db"}}\n]}\n'
)
TOML = """\
[[jobs]]
name = "backup"
schedule = "0 3 * * *"
command = "pg_dumpall"
tags.role = "db"
"""
FILES = {"jobs.yaml": YAML, "jobs.json": JSON, "jobs.toml": TOML}

SAVED = {
    "as it is": lambda text: text.encode(),
    "by Notepad": lambda text: b"\xef\xbb\xbf" + text.replace("\n", "\r\n").encode(),
    "with carriage returns": lambda text: text.replace("\n", "\r").encode(),
    "without a last newline": lambda text: text.rstrip("\n").encode(),
    "with empty lines": lambda text: ("\n\n" + text.replace("\n", "\n\n") + "\n").encode(),
}


def bodies(file: str, text: str) -> list[dict[str, Any]]:
    return [job.body for job in parse(file, text.encode())]


@pytest.mark.parametrize("how", SAVED)
@pytest.mark.parametrize("file", FILES)
def test_line_endings_and_a_byte_order_mark_do_not_affect_a_job_file(file: str, how: str) -> None:
    assert [job.body for job in parse(file, SAVED[how](FILES[file]))] == [JOB]


def test_a_job_file_may_hold_one_job_a_list_or_a_mapping() -> None:
    """A file may also have several YAML documents, or be empty. Keys that begin with `x-` hold settings that jobs
    share."""
    one = "name: a\ncommand: x\n"
    assert bodies("f.yaml", one) == [{"name": "a", "command": "x"}]
    assert bodies("f.yaml", f"{one}---\n---\n{one}") == bodies("f.yaml", one) * 2
    assert bodies("f.yaml", "- name: a\n  command: x\n") == bodies("f.yaml", one)
    assert bodies("f.yaml", "jobs:\n  a:\n    command: x\n") == bodies("f.yaml", one)
    shared = "x-all: &all {command: x, owner: me}\njobs:\n- <<: *all\n  name: a\n  owner: you\n"
    assert bodies("f.yaml", shared) == [{"command": "x", "owner": "you", "name": "a"}]
    assert bodies("f.toml", '[jobs.a]\ncommand = "x"\n[jobs.a.env]\nA = "1"\n') == [
        {"name": "a", "command": "x", "env": {"A": "1"}}
    ]
    for file in ("f.yaml", "f.json", "f.toml"):
        assert bodies(file, "") == []


def test_yaml_does_not_convert_times_versions_or_yes() -> None:
    """`07:00` and `yes` stay strings, and the environment value `1.10` keeps its zero."""
    text = "name: a\nretries: 3\ndisabled: true\nowner: yes\ndigest: 07:00\nenv:\n  VERSION: 1.10\n  DEBUG: true\n"
    assert bodies("f.yaml", text) == [
        {
            "name": "a",
            "retries": 3,
            "disabled": True,
            "owner": "yes",
            "digest": "07:00",
            "env": {"VERSION": "1.10", "DEBUG": "true"},
        }
    ]


@pytest.mark.parametrize(
    ("file", "text", "error"),
    [
        ("f.yaml", "name: a\nschedule: */5 * * * *\n", "f.yaml:2: .*Put a schedule that begins with \\* in quotes"),
        (
            "f.yaml",
            "name: a\nschedule: @daily\n",
            "f.yaml:2: .*an unquoted value cannot begin with '@'. Put the text in quotes",
        ),
        ("f.yaml", "jobs:\n\t- name: a\n", "f.yaml:2: .*Indent with spaces, not with tabs"),
        ("f.yaml", "name: a\ncommand: echo a: b\n", "f.yaml:2: .*Put a text with a colon in quotes"),
        ("f.yaml", "name: a\nname: b\n", "f.yaml:2: the key 'name' appears twice"),
        ("f.yaml", "jobs:\n- schedule: '@daily'\n", "f.yaml:2: a job has no name"),
        ("f.yaml", "version: 1\njobs: []\n", "f.yaml:1: 'version' is not allowed next to jobs"),
        ("f.yaml", "just a text\n", "f.yaml:1: this is not a job"),
        ("f.json", '{"name": "a",\n"command": "x",}', "f.json:2: is not JSON"),
        ("f.json", '{"name": "a", "name": "b"}', "f.json: the key 'name' appears twice"),
        ("f.yaml", "name: a\ncommand: ! grep x\n", "f.yaml:2: an unquoted value cannot begin with '!'"),
        ("f.yaml", "name: ä\ncommand: \x07\n", "f.yaml:2: .*Remove the invisible character"),
        pytest.param("f.yaml", "- " * 100_000, "f.yaml:1: .*nested too deeply", id="deep YAML"),
        pytest.param("f.toml", "a = " + "[" * 100_000, "f.toml: is not TOML", id="deep TOML"),
        ("f.yaml", "name:\xa0a\ncommand: x\n", "f.yaml:1: .*no-break space"),
        ("f.toml", "name = a\n", "f.toml:1: is not TOML"),
    ],
)
def test_a_mistake_in_a_job_file_is_reported_with_its_line(file: str, text: str, error: str) -> None:
    with pytest.raises(FileError, match=error):
        parse(file, text.encode())


@pytest.mark.parametrize("file", FILES)
def test_the_line_number_of_each_field_in_a_job_file_is_known(file: str) -> None:
    """If a field is not in the file, the line of the nearest enclosing key is used, or else the line of the job."""
    [job] = parse(file, FILES[file].encode())
    lines = dict(enumerate(FILES[file].splitlines(), 1))
    assert "schedule" in lines[int(job.place("schedule").partition(":")[2])]
    assert "tags" in lines[int(job.place("tags.site").partition(":")[2])]
    assert job.place("timeout") == job.place()


def test_a_job_file_that_is_not_utf_8_is_refused() -> None:
    with pytest.raises(FileError, match=r"is saved as UTF-16\. Save it as UTF-8"):
        parse("f.yaml", YAML.encode("utf-16"))
    with pytest.raises(FileError, match=r"f\.yaml:6: is not UTF-8\. Save it as UTF-8"):
        parse("f.yaml", YAML.replace("db", "büro").encode("latin-1"))


def test_exponentially_expanding_yaml_aliases_are_refused() -> None:
    levels = "".join(f"x-{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 9)}]\n" for n in range(1, 12))
    with pytest.raises(FileError, match="Use fewer aliases"):
        parse("f.yaml", f"x-0: &a0 [1]\n{levels}jobs: []\n".encode())


def test_a_directory_of_job_files_is_read_recursively_in_name_order(tmp_path: Path) -> None:
    """Hidden directories and files with other extensions are skipped."""
    (tmp_path / "b").mkdir()
    (tmp_path / ".git").mkdir()
    for file, name in (("b/1.yml", "one"), ("a.json", "two"), (".git/x.yaml", "three"), ("README.md", "four")):
        (tmp_path / file).write_text(f'{{"name": "{name}"}}')
    assert [job.body["name"] for job in read_jobs([str(tmp_path)])] == ["two", "one"]
    with pytest.raises(FileError, match="cannot be read: No such file"):
        read_jobs([str(tmp_path / "none.yaml")])


texts = st.text(st.characters(exclude_categories=["Cs", "Cc", "Cn"], include_characters="\n\t"), max_size=60)


@seed(16)
@given(st.dictionaries(texts, texts, max_size=4), texts)
def test_a_job_survives_a_yaml_round_trip(env: dict[str, str], command: str) -> None:
    """Arbitrary text in the command and the environment is read back unchanged."""
    value = {"jobs": [{"name": "a", "command": command, "env": env}]}
    [(read, _)] = yaml_text.read(yaml_writer.write(value))
    assert read == value


@seed(16)
@given(st.text(max_size=200))
def test_any_text_is_parsed_or_refused_with_the_file_name(text: str) -> None:
    for file in FILES:
        try:
            parse(file, text.encode("utf-8", "replace"))
        except FileError as refusal:
            assert str(refusal).startswith(file)


def test_names_and_commands_in_yaml_are_always_strings() -> None:
    text = "name: 007\ncommand: true\nparent_jobs: [2024]\n"
    assert bodies("f.yaml", text) == [{"name": "007", "command": "true", "parent_jobs": ["2024"]}]
    assert yaml_text.read("headers: {Version: 1.10}")[0][0] == {"headers": {"Version": "1.10"}}


@seed(16)
@given(st.lists(st.text("a \n\t#:-.'\x85\u2028", max_size=6), min_size=1, max_size=3))
def test_an_export_of_several_jobs_survives_a_round_trip(commands: list[str]) -> None:
    """The empty line between two jobs does not become a part of a command that ends with empty lines."""
    jobs = [{"name": "a", "command": command} for command in ("a\n\n", *commands)]
    assert bodies("f.yaml", _yaml(jobs)) == jobs


@pytest.mark.parametrize(
    "command", ["[ -f x ] && y", "{ a; b; } > log", '"$HOME/bin/x" --now', "'/opt/a b' c", "> /tmp/log", "[ -f x"]
)
def test_a_command_that_begins_like_yaml_syntax_gets_a_quoting_hint(command: str) -> None:
    with pytest.raises(FileError, match=r"f\.yaml:3: .*Put the whole value in single quotes"):
        parse("f.yaml", f"jobs:\n- name: a\n  command: {command}\n  owner: me\n".encode())


def test_wrong_indentation_after_a_quoted_value_gets_an_indentation_hint() -> None:
    with pytest.raises(FileError, match="Indent all keys"):
        parse("f.yaml", b"- name: 'a'\n owner: [me]\n")
