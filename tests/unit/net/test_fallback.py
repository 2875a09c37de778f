"""When the fallback with a peer begins and ends."""

from meshcron.formats.messages import HeartbeatWanted
from meshcron.net.fallback import Fallback
from meshcron.net.sockets.curve import LAN


def test_a_reconnection_causes_no_offer_but_a_lasting_report_does():
    now, offers = 0, []
    fallback = Fallback(lambda: now, LAN)
    for now, misses_us in enumerate([True, True, False, True, True, True, True, False]):
        fallback.on_heartbeat(misses_us=misses_us)
        offers += [now] * fallback.renew(is_lacking=False)
    assert offers == [5, 6]


def test_a_route_is_replaced_only_after_it_has_expired():
    now = 0
    fallback = Fallback(lambda: now, LAN)
    fallback.on_renewal(HeartbeatWanted(("a",)), b"first")
    now = 3
    fallback.on_renewal(HeartbeatWanted(("b",)), b"second")
    assert (fallback.route, fallback.wants("a"), fallback.wants("b")) == (b"first", True, False)
    now = 4
    assert (fallback.route, fallback.wants("a")) == (b"", False)
    fallback.on_renewal(HeartbeatWanted(("b",)), b"second")
    assert (fallback.route, fallback.wants("b")) == (b"second", True)
