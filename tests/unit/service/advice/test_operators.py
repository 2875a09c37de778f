"""The warning for a shell operator in a command that runs without a shell."""

import pytest

from meshcron.service.advice.operators import LITERAL_OPERATOR
from tests.unit.service.advice.reviewed import messages


@pytest.mark.parametrize(
    "command", ["rm old && ls keep", "a;b", "a&&B=1 c", "a 2>&1", "curl h/?a=1&b=2 >c", "find -exec a {} ; && b"]
)
def test_an_operator_gets_a_warning_only_without_a_shell(command):
    assert messages([], command=command, shell=False) == [LITERAL_OPERATOR]
    assert messages([], command=command) == []


@pytest.mark.parametrize("command", ["sh -c 'a && b'", r"expr 1 \< 2", "find -exec a {} ;", "curl h/?a=1&b=2"])
def test_an_operator_that_is_meant_for_the_program_gets_no_warning(command):
    assert messages([], command=command, shell=False) == []


def test_a_patch_of_another_field_does_not_repeat_the_warning():
    assert messages([], {"shell": False}, command="a; b", shell=False) == [LITERAL_OPERATOR]
    assert messages([], {"retries": 1}, command="a; b", shell=False) == []
