"""How the memory limit and the payload in a job's definition reach its process."""

from __future__ import annotations

import pytest

from meshcron.core.runner.specs import check_of, launch_of, spec_of
from meshcron.domain.model import Job, Limits
from meshcron.formats.messages import Order
from meshcron.text.sizes import size_bytes


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("50MB", 50_000_000),
        ("512MiB", 512 * 2**20),
        ("1.5g", 1_500_000_000),
        (" 64 kb ", 64_000),
        ("1048576", 2**20),
        ("100B", 100),
        ("2T", 2 * 10**12),
        ("inf", 0),
        ("", 0),
        ("-5MB", 0),
        ("5 apples", 0),
        ("5\u212aB", 0),
    ],
)
def test_sizes_are_parsed_with_decimal_and_binary_units(text: str, size: int) -> None:
    """Text that is not a size gives 0, which means no limit."""
    assert size_bytes(text) == size


def test_the_mem_limit_of_a_dkron_job_is_used_as_its_memory_limit() -> None:
    """A job from Dkron has `mem_limit` in its `executor_config`. That value becomes the memory limit of the job's
    executions."""
    job = Job(name="x", schedule="@hourly", executor_config={"mem_limit": "50MB"}, limits=Limits(processes=3))
    assert spec_of(job, 1, 1).limits == Limits(memory_bytes=50_000_000, processes=3)


def test_the_memory_limit_of_a_job_overrides_the_dkron_mem_limit() -> None:
    """If a job has both limits, `limits.memory` wins, because it is the one that users see."""
    job = Job(name="x", schedule="@hourly", executor_config={"mem_limit": "50MB"}, limits=Limits(memory_bytes=7))
    assert spec_of(job, 1, 1).limits == Limits(memory_bytes=7)


def test_a_job_does_not_read_the_byte_order_mark_of_its_stored_payload() -> None:
    job = Job(name="x", schedule="@hourly", command="cat", payload="\ufeffDELETE FROM old;\n")
    names = dict.fromkeys(("execution_id", "node_id", "digest", "run_id"), "x")
    times = dict.fromkeys(("scheduled_wall_us", "due_cluster_us", "start_by_cluster_us", "wait_until_cluster_us"), 1)
    order = Order(uid=1, revision=1, attempt=1, **names, **times)
    assert launch_of(order, spec_of(job, 1, 1), "web1").payload == "DELETE FROM old;\n"


@pytest.mark.parametrize(
    ("user", "marks", "is_checked"),
    [
        ("anna", {"meshcron.source": "crontab"}, True),
        ("anna", {"meshcron.source": "anna\n"}, True),
        ("anna", {"meshcron.source": "files", "meshcron.line": "x"}, True),
        ("postgres", {"meshcron.source": "files"}, False),
        ("postgres", None, False),
        ("", {"meshcron.source": "crontab"}, False),
    ],
)
def test_only_jobs_from_a_crontab_or_a_user_token_get_the_account_check_of_cron(user, marks, is_checked):
    job = Job(name="a", schedule="@daily", run_as_user=user, metadata=marks)
    assert [build(job, 1, 1).checks_account for build in (spec_of, check_of)] == [is_checked] * 2
