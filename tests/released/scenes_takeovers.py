"""Scenarios in which older data meets newer data. Their agents also store rows that no log entry produces."""

from __future__ import annotations

from unittest.mock import Mock, patch

from meshcron.core import lineage
from meshcron.core.events import DataChosen
from meshcron.core.joining import removal
from meshcron.core.members import continuity, newer_data, successor
from meshcron.formats import entries
from meshcron.formats.rows import MetaRow
from tests.simulation import restore_scenes, rollback_seeds
from tests.simulation.combinations import whole_log
from tests.simulation.scenes import led
from tests.simulation.world import Disk

LOCAL_KEYS = (continuity.KEY, lineage.KEY, newer_data.KEY, removal.KEY, successor.KEY)


def _rolled_back(replica_kind):
    """Return a site whose only voter has lost a write that its replica has."""
    site = rollback_seeds.Site(1, replicas=(replica_kind,))
    site.take_snapshot()
    site.write()
    site.world.run_for(7)
    site.roll_back()
    site.world.run_for(20)
    return site


def takeover():
    """A server replaces the only voter after its rollback."""
    return whole_log(led(_rolled_back("server").world))


def chosen_takeover():
    """A laptop keeps its newer data until a user lets it take over."""
    site = _rolled_back("laptop")
    site.keepers()[0].give(DataChosen("recover"))
    site.world.run_for(20)
    return whole_log(led(site.world))


def adoption():
    """An older copy of the only voter's data is adopted on another machine. The replica keeps its newer data."""
    site = restore_scenes.Site(1, 2)
    world, voter = site.world, led(site.world)
    voter.stop()
    world.run_for(1)
    world.voter_rolled_back = True
    adopter = site.restore(adopted=site.backup)
    world.hosts.remove(voter)
    world.heal()
    world.run_for(20)
    copied = {index: row for index, row in site.backup.log.items() if index <= adopter.adopted_index}
    return [entries.decode(row.body) for _, row in sorted((copied | adopter.disk.log).items())]


def _refused_restore():
    """A cluster is off for a minute. Later, it refuses the restore of an old backup."""
    site = restore_scenes.Site(1, 1)
    [voter] = site.old
    voter.stop()
    site.world.run_for(60)
    voter.start()
    site.world.run_for(30)
    site.restore()
    site.world.run_for(10)
    site.world.heal()
    site.world.run_for(40)


def local_rows() -> dict[str, list[str]]:
    """Each value that an agent stores under one of LOCAL_KEYS, by key."""
    with patch.object(Disk, "_write", autospec=True, side_effect=Disk._write) as write:
        for scene in (takeover, chosen_takeover, adoption, _refused_restore):
            scene()
    turn = Mock()
    lineage.Lineage("node", {}).note_old_entry(entries.JobDelete(1, 1), turn)
    removal.Removal("node", {}).record(turn)
    written = (call.args[-1] for call in (*write.call_args_list, *turn.write.call_args_list))
    rows = [row for row in written if isinstance(row, MetaRow)]
    return {key: sorted({row.value for row in rows if row.key == key}) for key in LOCAL_KEYS}
