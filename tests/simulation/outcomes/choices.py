"""What the random cluster stories are made of, and how likely each part is. Add a new job field to `FEATURES`."""

from __future__ import annotations

from tests.simulation.outcomes.clock import MIDNIGHT, PERIOD, PERIODS
from tests.simulation.outcomes.commands import CHECK
from tests.simulation.outcomes.machines import CONTAINER
from tests.simulation.outcomes.story import Time

SIZES = (1, 2, 2, 2, 3, 3, 3, 3, 4, 4, 5)

ROOM_EVERY = 25
"""One seed in so many has servers and a room of PCs."""

SHAPES = (
    {"a": ""},
    {"a": "", "b": ""},
    {"a": "", "b": ""},
    {"a": "", "child": "a"},
    {"a": "", "child": "a"},
    {"a": "", "child": "a"},
    {"a": "", "b": "", "child": "a"},
    {"a": "", "child": "a", "grandchild": "child"},
    {"a": "", "b": "", "child": "a,b"},
)

VALUES = {
    "blackout": [Time(minute * PERIOD) for minute in range(PERIODS)],
    "container": [CONTAINER],
    "expires_at": [Time(MIDNIGHT - 1), Time(190)],
    "grace": [15],
    "jitter": [10],
    "lock": ["db"],
    "only_if": [CHECK],
    "overdue_after": [90, 90, "never"],
    "paused_until": [Time(50), Time(110)],
    "retry_delay": [10, 20],
    "skip": ["today", "tomorrow"],
    "standalone": [True],
    "start_deadline": [25, 45],
    "starts_at": [Time(50), Time(MIDNIGHT)],
    "timeout": [10, 30],
}
"""The values that replace those of `OPTIONS`, which suit a faster clock. `tags` and `needs` depend on the machines."""

FEATURES = (
    (0.4, "concurrency"),
    (0.35, "retries retry_delay? retry_backoff? retry_on?"),
    (0.3, "on_lost"),
    (0.3, "catch_up"),
    (0.3, "start_deadline"),
    (0.2, "timeout"),
    (0.15, "max_parallel keep_going?"),
    (0.05, "reboots max_parallel?"),
    (0.1, "needs wake?"),
    (0.12, "only_if otherwise?"),
    (0.06, "container"),
    (0.12, "wake"),
    (0.08, "pause_after"),
    (0.08, "overdue_after"),
    (0.06, "fail_on_output"),
    (0.05, "blackout"),
    (0.04, "skip"),
    (0.03, "disabled"),
    (0.03, "paused_until"),
)
"""The chance that a job has some fields. One with a question mark is left out half of the time."""

ROOT_FEATURES = (
    (0.1, "standalone"),
    (0.08, "standalone concurrency start_deadline"),
    (0.06, "executor grace"),
    (0.1, "jitter"),
    (0.05, "starts_at"),
    (0.05, "expires_at"),
)
CHILD_FEATURES = ((0.35, "when"), (0.35, "on_parent"))

OUTAGES = (
    "crash",
    "crash",
    "restart",
    "shut_down",
    "shut_down",
    "power_cut",
    "power_cut",
    "power_cut",
    "suspend",
    "suspend",
    "partition",
    "partition",
)
ACTIONS = (
    *("outage",) * 11,
    "long outage",
    *("fail",) * 5,
    *("slow", "slow", "slow", "run", "run", "run_on", "kill", "kill", "lose_packets"),
    *(
        "pause",
        "pause_all",
        "pause_machines",
        "pause_machines",
        "disable",
        "rename",
        "delete",
        "tag",
        "tag",
        "acknowledge",
    ),
)

AIMED = {
    "only_if": ("unready", "unready"),
    "container": ("move_container",),
    "needs": ("outage",),
    "wake": ("outage",),
    "on_lost": ("long outage",),
    "standalone": ("outage", "long outage"),
    "retries": ("fail",),
    "when": ("fail",),
    "max_parallel": ("fail",),
    "fail_on_output": ("fail",),
    "pause_after": ("fail", "resume"),
    "timeout": ("slow",),
    "concurrency": ("slow",),
    "executor": ("silence", "fail"),
}
"""The steps that put a field to use."""

THEMES = (
    "named on_lost",
    "named standalone concurrency start_deadline",
    "one on_lost lock? concurrency?",
    "each catch_up? start_deadline?",
    "each max_parallel keep_going? retries?",
    "one retries retry_on retry_delay?",
    "named needs wake? catch_up?",
    "each only_if otherwise?",
    "one container retries?",
    "each reboots max_parallel?",
    "each pause_after retries?",
    "named wake timeout? lock?",
    "each concurrency lock? start_deadline?",
    "each standalone retries? catch_up?",
    "named retries retry_delay retry_backoff? lock",
    "named overdue_after catch_up?",
    "named executor grace",
)
"""The placement and the fields of the parent in a sparse story. Among many fields and faults, one often excuses what
another has lost, and a situation that needs several steps is rare."""

THEME_PLACEMENTS = {"one": {"tags": "role=web:1"}, "each": {}}

AIMED_CHANCE = 0.7
SMOOTH_CHANCE = 0.05
"""The chance that nothing goes wrong."""
