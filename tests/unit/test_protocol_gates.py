"""The source has the rules of the last release's protocol, and of at most one more (CONTRIBUTING.md)."""

from __future__ import annotations

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from meshcron.formats.protocol import OLDEST, PROTOCOL, PROTOCOL_SCHEMA
from tests.released.releases import LAST_RELEASE

PACKAGE = Path(__file__).parents[2] / "meshcron"

COMPARISONS_MAX = 45

MAY_MEET_OLD_DATA = {
    "cli/base/options.py",
    "core/agent.py",
    "core/catalog/state/state.py",
    "core/erasure.py",
    "core/joining/handshake.py",
    "core/leader/leadership.py",
    "core/lineage.py",
    "core/members/descriptions.py",
    "core/shared.py",
    "formats/protocol.py",
}
"""The files that refuse old agents, and keep the replicas equal during a conversion. They have no rule about jobs."""

OLD_NAMES = {"OLDEST", "is_outdated", "awaits_migration"}

NAMES_A_PROTOCOL = re.compile(r"protocol(?!s)|\bPROTOCOL\b|\bOLDEST\b|\bFIRST\b|awaits_migration|has_new_rules")


def comparisons(tree):
    """The comparisons of protocols, and the calls that make one. An HTTP request's `protocol` is its scheme."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare) and not isinstance(node.ops[0], ast.In | ast.NotIn | ast.Is | ast.IsNot):
            text = ast.unparse(node)
            if (
                NAMES_A_PROTOCOL.search(text)
                and "request.protocol ==" not in text
                and "== request.protocol" not in text
            ):
                yield node
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "is_outdated":
            yield node


def is_fixed(operand):
    """Whether an operand is a certain protocol: a number, a constant, or arithmetic on one."""
    if isinstance(operand, ast.BinOp):
        return True
    if isinstance(operand, ast.Constant):
        return isinstance(operand.value, int)
    return ast.unparse(operand).rpartition(".")[2].isupper()


def mistakes(name, source):
    """A sentence for each place in a file that depends on another protocol than PROTOCOL."""
    if name.startswith("migrations/"):
        return []
    tree, found = ast.parse(source), []
    allowed = {"PROTOCOL", *(OLD_NAMES if name in MAY_MEET_OLD_DATA else ())}
    for node in comparisons(tree):
        operands = [node.left, *node.comparators] if isinstance(node, ast.Compare) else []
        if any(is_fixed(operand) and ast.unparse(operand) not in allowed for operand in operands):
            found.append(f"{name}: the gate `{ast.unparse(node)}` must name PROTOCOL")
    imported = {alias.name for node in ast.walk(tree) if isinstance(node, ast.ImportFrom) for alias in node.names}
    used = imported | ({"awaits_migration"} if ".awaits_migration" in source else set())
    return found + [f"{name}: {old} belongs in meshcron/migrations" for old in sorted(used & OLD_NAMES - allowed)]


@cache
def sources():
    """The files that mention a protocol, by their path in the package."""
    texts = {str(file.relative_to(PACKAGE)): file.read_text() for file in sorted(PACKAGE.rglob("*.py"))}
    return {name: text for name, text in texts.items() if NAMES_A_PROTOCOL.search(text)}


def test_the_build_has_the_protocol_of_the_last_release_and_at_most_one_more():
    assert LAST_RELEASE.protocol == OLDEST, "the first commit after a release raises OLDEST, and deletes the gates"
    assert PROTOCOL in (OLDEST, OLDEST + 1)


def test_nothing_is_new_while_the_protocol_is_that_of_the_last_release():
    has_additions = bool(PROTOCOL_SCHEMA.new_kinds or PROTOCOL_SCHEMA.new_marks) or any(
        PROTOCOL_SCHEMA.new_fields.values()
    )
    assert PROTOCOL > OLDEST or not has_additions


@pytest.mark.expensive
def test_every_gate_names_the_protocol_of_this_build():
    assert [mistake for name, text in sources().items() for mistake in mistakes(name, text)] == []


@pytest.mark.expensive
def test_no_gate_remains_once_its_protocol_is_released():
    gate = re.compile(r"has_new_rules|state\.protocol \S+ PROTOCOL\b")
    gates = [name for name, source in sources().items() if gate.search(source)]
    assert PROTOCOL > OLDEST or gates == []


@pytest.mark.expensive
def test_there_are_few_comparisons_of_protocols():
    found = [
        f"{name}: {ast.unparse(node)}" for name, text in sources().items() for node in comparisons(ast.parse(text))
    ]
    assert len(found) <= COMPARISONS_MAX, "\n".join(found)


@pytest.mark.parametrize(
    ("source", "is_allowed"),
    [
        ("state.protocol >= PROTOCOL", True),
        ("ours.protocol < theirs.protocol", True),
        ("request.protocol == 'https'", True),
        ("state.protocol >= 9", False),
        ("9 <= agent['protocol']", False),
        ("state.protocol < Change.ROUNDS", False),
        ("state.protocol < PAIRED", False),
        ("state.protocol > PROTOCOL - 2", False),
        ("state.protocol < OLDEST", False),
        ("state.awaits_migration", False),
        ("from meshcron.formats.protocol import is_outdated", False),
    ],
)
def test_only_a_conversion_may_name_an_old_protocol(source, is_allowed):
    assert len(mistakes("core/catalog/jobs.py", source)) == (not is_allowed)
    assert mistakes("migrations/catalog.py", source) == []
