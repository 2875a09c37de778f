"""The log entry and the row that record a stopped agent, as protocol 14 stores them."""

from meshcron.core.catalog.state.sleepers import load_stopped, update_stopped
from meshcron.formats import entries
from meshcron.formats.protocol import PROTOCOL_SCHEMA
from meshcron.formats.rows import Drop, MetaRow

ENTRY = b'{"type":"machines_asleep","cluster_us":7,"heard":[],"awake":[],"stopped":["n1"],"started":["n2"]}'


def test_a_stored_stop_is_read():
    entry, stopped = entries.decode(ENTRY), load_stopped({"stopped n2": "5"})
    assert PROTOCOL_SCHEMA.is_new(entry)
    assert update_stopped(stopped, entry) == [MetaRow("stopped n1", "7"), Drop("meta", ("stopped n2",))]
    assert stopped == {"n1": 7}
