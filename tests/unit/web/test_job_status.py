"""The Overview looks for warnings only among the jobs with an urgent status."""

from meshcron.service.health.status import JobStatus
from meshcron.service.health.words import WORDS
from meshcron.web.job_status import URGENT

NEED_ATTENTION = {"failed", "overdue", "missed", "no_report"}


def test_every_status_that_can_be_a_warning_is_urgent():
    warnings = {word for word in WORDS if JobStatus(word, (), needs_attention=word in NEED_ATTENTION).is_warning}
    assert NEED_ATTENTION < warnings <= URGENT
