"""How the orders of a run for several machines travel: once, on the topic of the job's tag."""

import pytest

from meshcron.core.effects import Publish, Send
from meshcron.domain import commands
from meshcron.domain.run_variables import LOGICAL_TIME
from meshcron.formats.messages import Run
from tests.simulation.scenes import ask, put
from tests.simulation.standalone_scenes import WORKERS, Site, every


@pytest.fixture
def site():
    site, sent = Site(workers=3), []

    def tap(_host, effect):
        if isinstance(effect, Send | Publish) and isinstance(effect.message, Run) and not effect.message.specs:
            sent.append(effect)
        return False

    site.world.tap, site.sent = tap, sent
    return site


def test_a_scheduled_run_is_published_by_tag_with_its_logical_time(site):
    put(site.world, "job", every(10), tags=WORKERS)
    site.run_to(2, of=10)
    site.sent.clear()
    site.starts.clear()
    site.run(10)

    [effect] = site.sent
    assert (type(effect), effect.topic) == (Publish, "role=worker")
    assert [list(order.env) for order in effect.message.orders] == [[LOGICAL_TIME]] * 3
    assert len(site.starts) == 3


def test_a_run_with_variables_is_sent_to_each_machine(site):
    put(site.world, "job", "@manually", tags=WORKERS)
    ask(site.world, commands.RunJob("job", {"PASSWORD": "secret"}))
    site.run(2)
    assert {type(one) for one in site.sent} == {Send}
    assert len(site.starts) == 3
