"""What a Windows editor adds to a script is removed, and nothing else."""

import random
import shlex

import pytest

from meshcron.domain.line_endings import with_unix_lines

LINES = ("", "#!/bin/bash", "# it's", 'echo "$A" \\', "cat <<END", "END", "tr -d '\r' <a", "echo 'ü\ufeff'", "\tmv a b")


@pytest.mark.parametrize("seed", range(20))
def test_a_script_is_the_same_however_it_was_saved(seed):
    choices = random.Random(seed)
    lines = [*choices.choices(LINES, k=choices.randrange(10)), "mv a b"]
    clean = "".join(f"{line}\n" for line in lines)
    saved = choices.choice(["", "\ufeff"]) + "".join(line + choices.choice(["\n", "\r\n", "\r\r\n"]) for line in lines)
    assert with_unix_lines(clean) == with_unix_lines(saved) == clean
    assert with_unix_lines(saved[:-1]) == clean[:-1]
    assert with_unix_lines(shlex.join(["bash", "-c", saved[:-1], "name"])) == shlex.join(
        ["bash", "-c", clean[:-1], "name"]
    )


def test_several_files_lose_all_their_marks():
    assert with_unix_lines("\ufeffcd /srv\r\n\ufeffmv a b\r") == "cd /srv\nmv a b"


@pytest.mark.parametrize(
    "command", ["tr -d '\r'", "tr -d '\r\n'", "sed 's/\r$//' a >b", "sed 's/^\ufeff//'", "tr -d '\ufeff'"]
)
def test_a_character_that_a_command_names_on_purpose_stays(command):
    assert with_unix_lines(command) == command
