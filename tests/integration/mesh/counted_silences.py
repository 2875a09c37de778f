"""An agent that logs how many messages it has sent to a peer while that peer was silent.

Run it with `python -m tests.integration.mesh.counted_silences up ...`. It also works with the code of a release.
"""

from __future__ import annotations

import json
import re
import sys
import time
from collections import Counter, defaultdict

from meshcron.net.transport import Transport
from tests.short_timers import main, override

SILENCE_SECONDS = 3
"""A shorter silence is not logged. A running peer sends a heartbeat every second."""

PREFIX = "sent to a silent peer: "
PUBLISHED = "published"
"""The key for all broadcasts. The other keys are the types of direct messages."""


def logged_counts(log: str) -> list[Counter[str]]:
    """Return the numbers of messages for each silence in an agent's log."""
    return [Counter(json.loads(text)) for text in re.findall(rf"{PREFIX}(\{{.*?\}})", log)]


def count_messages() -> None:
    send, publish, take_from = Transport.send, Transport.publish, Transport._take_from
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    heard_at: dict[str, float] = {}

    def counted_send(transport, node_id, message):
        is_sent = send(transport, node_id, message)
        if is_sent:
            counts[node_id][type(message).__name__] += 1
        return is_sent

    def counted_publish(transport, topic, message):
        publish(transport, topic, message)
        for node_id in filter(transport.connected, heard_at):
            counts[node_id][PUBLISHED] += 1

    def on_message(transport, peer, *message):
        now, sent = time.monotonic(), counts.pop(peer.node_id, None)
        if sent and now - heard_at.get(peer.node_id, now) > SILENCE_SECONDS:
            sys.stderr.write(f"{PREFIX}{json.dumps(sent)}\n")
        heard_at[peer.node_id] = now
        return take_from(transport, peer, *message)

    override(Transport, "send", counted_send)
    override(Transport, "publish", counted_publish)
    override(Transport, "_take_from", on_message)


if __name__ == "__main__":
    count_messages()
    main()
