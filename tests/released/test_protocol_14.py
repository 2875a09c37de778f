"""The crontab comments and the links of protocol 14. Users have them, so their digests must never change."""

from meshcron.domain.crontab_link import link_of
from meshcron.domain.model import Job
from meshcron.service.actions.crontab_edits import _digests
from meshcron.text.cron.taken_lines import entries

CRONTAB = "PGPASSWORD=hunter2\n# meshcron job: anna-collect [dc7b1818]\n# taken over by meshcron: 0 4 * * * collect\n"
LINK = (
    '{"machine":"web1","node_id":"n1","user":"anna","line":"bf65a9","settings":"e3fc0d03","names":["anna-collect"],'
    '"is_required":true,"fields":{"command":"89499eaa","schedule":"189fc9c6","secrets.PGPASSWORD":"2338e6d5"},'
    '"others":["0123ab"]}'
)


def test_a_stored_link_still_matches_its_line():
    link = link_of(Job(name="anna-collect", schedule="0 4 * * *", metadata={"meshcron.crontab": LINK}))
    [entry] = entries(CRONTAB).values()
    assert (entry.name, entry.is_taken, entry.matches(link), link.is_required) == (link.names[0], True, True, True)
    assert link.fields == _digests(
        {"schedule": "0 4 * * *", "command": "collect", "secrets": {"PGPASSWORD": "variable"}}
    )
