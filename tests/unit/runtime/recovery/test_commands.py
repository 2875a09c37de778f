"""What a refused `salvage` command leaves in the data directory, and what `recover` warns of."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.errors import StartRefused
from meshcron.files import NODE_FILE
from meshcron.runtime.recovery import commands, marker
from meshcron.runtime.recovery.marker import RECOVERED_FILE, Recovery
from meshcron.runtime.recovery.survivors import Held


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The data directory of an agent whose database is missing."""
    (tmp_path / NODE_FILE).touch()
    return tmp_path


def test_a_refused_salvage_leaves_no_recovery_marker(directory: Path) -> None:
    """The marker is the file that tells the next start of the agent that its data was recovered."""
    with pytest.raises(StartRefused, match="nothing to salvage"):
        commands.salvage(directory)
    assert marker.recovery(directory) is None


def test_a_refused_salvage_keeps_the_marker_file_of_an_earlier_unfinished_recovery(directory: Path) -> None:
    """A marker file tells the agent's next start that a recovery has begun. If `salvage` finds nothing to rescue, it
    leaves an existing marker unchanged."""
    begun = Recovery("adopted", ("former",), 7)
    marker.begin_recovery(directory, begun)
    with pytest.raises(StartRefused, match="nothing to salvage"):
        commands.salvage(directory)
    assert marker.recovery(directory) == begun
    # A corrupt marker is replaced by a marker for a salvage.
    (directory / RECOVERED_FILE).write_text("garbled")
    with pytest.raises(StartRefused, match="nothing to salvage"):
        commands.salvage(directory)
    assert marker.recovery(directory) == Recovery("salvaged")


@pytest.mark.parametrize(("standbys", "expected"), [("a", []), ("ac", ["warning: nas may run behind a firewall"])])
def test_recover_warns_of_a_silent_standby_which_may_have_newer_data(directory, standbys, expected):
    names = {"a": "laptop", "b": "server", "c": "nas"}
    ours = Held("a", "cluster", 0, frozenset("b"), (1, 9), names, standbys=frozenset(standbys))
    assert [one.partition(" or NAT")[0] for one in commands._closed_survivors(ours, [], directory)] == expected
