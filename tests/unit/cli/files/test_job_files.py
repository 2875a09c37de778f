"""Parsing of job files in YAML, JSON and TOML, and the errors for mistakes in them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from meshcron.cli.files.apply import _yaml
from meshcron.cli.files.job_files import FileError, parse, read_files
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
    with pytest.raises(FileError, match=r"f\.yaml: is not UTF-8 in line 6\. Save it as UTF-8"):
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
    assert [job.body["name"] for job in read_files([str(tmp_path)]).jobs] == ["two", "one"]
    with pytest.raises(FileError, match="cannot be read: No such file"):
        read_files([str(tmp_path / "none.yaml")])


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "jobs").mkdir()
    (tmp_path / "jobs" / "a.yaml").write_text("name: a\n")
    return tmp_path / "jobs"


def names(directory: Path, *, prune: bool = False) -> list[str]:
    return [job.body["name"] for job in read_files([str(directory)], prune=prune).jobs]


def test_links_to_directories_and_files_are_followed(directory: Path, tmp_path: Path) -> None:
    (tmp_path / "shared").mkdir()
    (tmp_path / "text").write_text("name: b\n")
    (tmp_path / "shared" / "b.yaml").symlink_to("../text")
    (directory / "db").symlink_to("../shared")
    assert names(directory) == ["a", "b"]


@pytest.mark.parametrize(
    ("name", "target", "error"),
    [
        ("db", "gone", "db: cannot be read: No such file"),
        ("db.yaml", "gone", "db.yaml: cannot be read: No such file"),
        ("db", "db", "db: cannot be read"),
        ("db", ".", "db: is a link to a directory that contains it"),
        ("db.yaml", os.devnull, "db.yaml: is not a regular file"),
    ],
)
def test_a_link_that_leads_to_no_jobs_is_an_error(directory: Path, name: str, target: str, error: str) -> None:
    (directory / name).symlink_to(target)
    with pytest.raises(FileError, match=error):
        names(directory)


@pytest.mark.parametrize(
    ("file", "text"),
    [
        *(("b.yaml", text) for text in ("", "# generated\n", "---\n", "jobs:\n", "null\n", "\ufeff\r\n")),
        *(("b.json", text) for text in ("", "null", "[]", '{"jobs": null}')),
        *(("b.toml", text) for text in ("", "[jobs]\n")),
    ],
)
def test_an_empty_file_is_an_error_only_with_prune(directory: Path, file: str, text: str) -> None:
    (directory / file).write_text(text)
    assert names(directory) == ["a"]
    with pytest.raises(FileError, match=f"{file}: has no jobs"):
        names(directory, prune=True)


def test_an_empty_directory_is_an_error_only_with_prune(directory: Path) -> None:
    (directory / "db").mkdir()
    assert names(directory) == ["a"]
    with pytest.raises(FileError, match="db: is an empty directory"):
        names(directory, prune=True)
    for file, text in (("b.yaml", "jobs: []"), ("b.json", '{"jobs": []}'), ("b.toml", "jobs = []")):
        (directory / "db" / file).write_text(text)
    assert names(directory, prune=True) == ["a"]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("tags: {role: }", "2: the key 'role' has no value"),
        ("tags: {role=db}", "2: the key 'role=db' has no value"),
        ("tags:", "2: the key 'tags' has no value"),
        ("container: # to do\ncommand: x", "2: the key 'container' has no value"),
        ("env:\n  A: b\n  TARGET:", "4: the key 'TARGET' has no value"),
        ("command: ./notify --channel #ops", "2: '#ops' is a comment"),
        ("command: grüße\n  --to #ops now", "3: '#ops now' is a comment"),
        ("env:\n  COLOR: #ff0000", "3: '#ff0000' is a comment"),
        ("displayname: Report  #2", "2: '#2' is a comment"),
        ("command: >\n  # nightly\n  dump", "2: YAML joins these lines, so the comment '# nightly dump' includes"),
        ("command: >-\n  mount;\n  # then\n  dump\n\n  sync", "2: YAML joins these lines"),
        ("command: >\n  dump 'a' # all\n  --fast", "2: YAML joins these lines"),
        ("command: >\n  #!/bin/sh\n  dump", "2: YAML joins these lines"),
        ("only_if: >\n  # mounted?\n  test -d /b", "2: YAML joins these lines"),
        ('command: "mount;\n  # then\n  dump"', "2: YAML joins these lines"),
        ("payload: !!binary aGk=", "2: an unquoted value cannot begin with '!'"),
    ],
)
def test_yaml_that_would_lose_a_value_is_refused(text: str, error: str) -> None:
    with pytest.raises(FileError, match=f"f.yaml:{error}"):
        parse("f.yaml", f"name: a\n{text}\n".encode())


@pytest.mark.parametrize(
    ("text", "command"),
    [
        (">\n  dump\n  --all # last  ", "dump --all # last  \n"),
        (">\n  # nightly\n\n  dump", "# nightly\ndump\n"),
        (">\n  echo 'a #b' \"c #d\" $# a#b\n  e", "echo 'a #b' \"c #d\" $# a#b e\n"),
        ("|\n  # nightly\n  dump #all\n#end", "# nightly\ndump #all\n"),
        ("echo a#b # why", "echo a#b"),
        ('"# a\\ndump # b"', "# a\ndump # b"),
        ("'dump\n  --all # last'", "dump --all # last"),
        ("'a #b' #c\nretries: 3 #few\nenv: #ours\n  A: b\ntimeout: null", "a #b"),
    ],
)
def test_a_comment_that_swallows_nothing_is_accepted(text: str, command: str) -> None:
    assert bodies("f.yaml", f"name: a\ncommand: {text}\n")[0]["command"] == command


def test_a_job_with_two_names_is_refused() -> None:
    with pytest.raises(FileError, match=r"f\.yaml:3: the job has two names, 'a' and 'b'"):
        bodies("f.yaml", "jobs:\n  a:\n    name: b\n")


def test_a_single_job_may_stand_under_the_key_jobs() -> None:
    assert bodies("f.yaml", "x-unused:\njobs:\n  name: a\n") == [{"name": "a"}]


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("f.json", '{"name": "a", "timeout": 1.50, "env": {"V": 1.10}}'),
        ("f.toml", 'name = "a"\ntimeout = 1.50\nenv.V = 1.10'),
    ],
)
def test_a_variable_keeps_the_digits_of_a_fraction(file: str, text: str) -> None:
    assert bodies(file, text) == [{"name": "a", "timeout": 1.5, "env": {"V": "1.10"}}]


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
