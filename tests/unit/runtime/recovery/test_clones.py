"""Which responses at an announced address prove that this machine has a clone."""

from __future__ import annotations

import asyncio

import pytest

from meshcron.core.settings import NOWHERE
from meshcron.formats.messages import Profile, Wait
from meshcron.runtime.credentials import new_key
from meshcron.runtime.recovery import clones

OWN, ANNOUNCED = ("127.0.0.1", 1), ("127.0.0.2", 1)


def response(node_id: str = "ours", start_id: str = "a", host: str = OWN[0]) -> Wait:
    profile = Profile(
        node_id=node_id,
        name="one",
        public_key="",
        endpoint=NOWHERE,
        tags={},
        facts={},
        incarnation=1,
        start_id=start_id,
        addresses=(host,),
    )
    return Wait(profile, "cluster", "")


CASES = {
    "a clone": ({OWN: response(), ANNOUNCED: response(start_id="b")}, [ANNOUNCED]),
    "a clone with the same memory": ({OWN: response(), ANNOUNCED: response(host=ANNOUNCED[0])}, [ANNOUNCED]),
    "a cached announcement": ({OWN: response()}, []),
    "another member has our former address": ({OWN: response(), ANNOUNCED: response("other", "b")}, []),
    "a forwarded port": ({OWN: response(), ANNOUNCED: response()}, []),
    "only a forwarded port": ({ANNOUNCED: response()}, []),
}


@pytest.mark.parametrize("case", CASES)
def test_only_another_running_agent_with_our_node_id_is_a_clone(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    responses, expected = CASES[case]

    async def identify(_key, places, _interfaces):
        return {at: responses[at] for at in places if at in responses}

    monkeypatch.setattr(clones, "identify", identify)
    assert asyncio.run(clones.find(new_key(), "ours", [OWN], [ANNOUNCED])) == expected
