"""The types of notifications: events, receivers, rules and messages."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Literal, get_args

from msgspec import Struct
from msgspec.structs import replace

JobEvent = Literal["failure", "recovery", "missed", "late", "long", "success", "output"]

MachineEvent = Literal["machine_down", "machine_up", "no_quorum"]

EventType = Literal[JobEvent, MachineEvent, "digest", "test"]
"""The kinds of events that can cause a notification."""

JOB_EVENTS: tuple[EventType, ...] = get_args(JobEvent)

MACHINE_EVENTS: tuple[EventType, ...] = get_args(MachineEvent)

RECEIVER_EVENTS = JOB_EVENTS + MACHINE_EVENTS
"""The events that a receiver can subscribe to."""

MACHINE_EVENTS_SINCE = 4
"""The first protocol with machine events. An older agent cannot read a receiver that has one."""

DEFAULT_EVENTS: tuple[EventType, ...] = ("failure", "recovery", "missed")
"""The events of a receiver without `on`. Stored receivers omit this value, so it must not change."""

NO_MACHINE_ALERTS = "it has no machine alerts, which need all machines to be online and to run this version of meshcron"
"""The warning for a new receiver that got only the events of jobs."""

NAMES_MAX = 20
"""How many jobs, and how many machines, a notice about a machine names."""

QUORUM_RESTORED = "the cluster has a leader again"
"""The reason of a `machine_up` that follows `no_quorum`."""

SOMETIMES_OFFLINE = "meshcron.sometimes_offline"
"""The built-in tag of a machine with `sometimes_offline = true`. Tags stay known while a machine is offline."""


FORMATS = ("json", "discord", "gotify", "mattermost", "ntfy", "slack", "teams", "telegram")
"""The bodies that a webhook can have: meshcron's own JSON, or what a service expects."""

ENCRYPTED_SINCE = 4
"""The first protocol in which the credentials of receivers are stored encrypted."""

HIDDEN = "..."
"""Stands for a credential, such as the part of a URL that works like a password."""

_URL = re.compile(r"(?:[^/?#]*@)?(?P<host>[^/?#]*)/*(?P<path>[^?#]*)\??(?P<query>[^#]*)")


class Receiver(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Who is told, and how: the body of a resource of the kind `receiver`."""

    kind: Literal["mail", "webhook", "apprise", "ping"]
    to: str
    """A mail address, or a URL."""
    on: tuple[EventType, ...] = DEFAULT_EVENTS
    every_job: bool = True
    """True: the receiver is notified of all jobs that name no receiver of their own."""
    digest: str = ""
    """When a daily summary is sent, as `07:00`; "" = never."""
    timezone: str = ""
    """The zone of `digest`; "" = UTC."""
    server: str = ""
    """The mail server, as `smtp://USER@HOST:587`."""
    sender: str = ""
    """The address that mail comes from; "" = the user at the mail server, or a name of this machine's."""
    password: str = ""
    """The password at the mail server, or the key that signs the body of a webhook. No answer shows it."""
    template: str = ""
    """The JSON body of a webhook, with placeholders; "" = our own."""
    format: str = ""
    """The body of a webhook without a template: one of FORMATS; "" = as the URL suggests. Since protocol 4."""
    headers: tuple[tuple[str, str], ...] = ()
    """More HTTP headers of a webhook or ping, as (name, value). No answer shows the values. Since protocol 4."""
    ca: str = ""
    """The certificates (PEM) to trust instead of the system's. Since protocol 4."""
    sealed: str = ""
    """The encrypted `to`, `password`, `template` and `headers`. Those fields are then `masked`. Since protocol 4."""
    data_key: str = ""
    """The name of the data key that decrypts `sealed`. Since protocol 4."""

    @property
    def is_plain(self) -> bool:
        """Whether it has credentials that are not encrypted. Every URL counts as one."""
        return not self.sealed and (self.kind != "mail" or bool(self.password))


def masked(receiver: Receiver) -> Receiver:
    """A receiver with placeholders for its credentials. The catalog stores the result, so it must not change."""
    return replace(
        receiver,
        to=receiver.to if receiver.kind == "mail" else _masked_url(receiver),
        password=receiver.password and HIDDEN,
        template=receiver.template and HIDDEN,
        headers=tuple((name, HIDDEN) for name, _ in receiver.headers),
    )


def _masked_url(receiver: Receiver) -> str:
    """Most of a chat service's URL is secret. In a URL of Apprise, the host may be a token too."""
    scheme, _, rest = receiver.to.partition("://")
    url = _URL.match(rest)
    if receiver.kind == "apprise" or url is None:
        return f"{scheme}://{HIDDEN}"
    return f"{scheme}://{url['host']}/{HIDDEN if url['path'] or url['query'] else ''}"


class NotifyRule(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Who is told of one job, and of what: the job's field `notify`."""

    on: tuple[EventType, ...] | None = None
    """None = use the `on` of each receiver."""
    to: tuple[str, ...] | None = None
    """Names of receivers. None = all receivers with `every_job`."""
    after: int = 1
    """Notify only after this many failures in a row."""


class Notice(Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One thing that happened to a job or a machine.

    A daily summary has a first notice without a job, whose `count` is the number of runs that ended. One notice follows
    for each job that failed or was skipped, with `status` and `count`.
    """

    occasion: EventType
    job: str
    at_wall_us: int
    run_id: str = ""
    execution_id: str = ""
    """The public id of the execution whose result and output this notice shows."""
    agent: str = ""
    status: str = ""
    reason: str = ""
    exit_code: int | None = None
    started_wall_us: int = 0
    finished_wall_us: int = 0
    output_tail: str = ""
    """The last lines of output, shortened."""
    count: int = 1
    """How often it happened in a row."""
    last_success_wall_us: int = 0
    """When the job last succeeded; 0 = never, or not known."""
    last_success_agent: str = ""
    """The machine that `last_success_wall_us` is about; "" = any. Set just before sending, and never stored."""
    never_succeeded: bool = False
    """There is certainly no earlier success. Set like `last_success_agent`."""
    not_before_us: int = 0
    """When a tick that was decided ahead of time is due, in cluster time; 0 = it is past. Since protocol 4."""
    jobs: tuple[str, ...] = ()
    """The first of the jobs that a machine event affects. Since protocol 4."""
    job_count: int = 0
    """How many jobs it affects in all. Since protocol 4."""
    offline: tuple[str, ...] = ()
    """The machines that are offline at `no_quorum`, or still offline at `machine_up`. Since protocol 4."""


class Outage(Struct, frozen=True, kw_only=True):
    """A time without a leader that was reported with `no_quorum`. Since protocol 4."""

    number: int
    """Higher than that of every outage that has ended."""
    sender: str
    """The name of the machine that reported it."""
    since_wall_us: int
    offline: tuple[str, ...]
    """The machines that the report named."""
    receivers: tuple[str, ...] = ()
    """The receivers that have the report."""


def is_sometimes_offline(facts: Mapping[str, str]) -> bool:
    """Whether a machine with these built-in tags is expected to be offline at times."""
    return SOMETIMES_OFFLINE in facts


def no_success(*, is_never: bool) -> str:
    """What notifications and pages show instead of the time of a last success."""
    return "never" if is_never else "none in the stored history"


class Message(Struct, frozen=True, kw_only=True):
    """A batch of notices for one receiver. A retry has the same id, so the receiver can recognize it."""

    id: str
    receiver: str
    """The name of the receiver."""
    to: str = ""
    """An address instead of the receiver's own: that of the owner of the job."""
    notices: tuple[Notice, ...]
    omitted: int = 0
    """How many older notices were dropped because too many waited."""


class SendResult(Struct, frozen=True):
    """The result of one attempt to send a message."""

    error: str = ""
    """Why the receiver did not accept the message; "" = it did."""
    is_final: bool = False
    """The error is permanent, so the message is not retried."""
    retry_after_us: int = 0
    """How long the receiver wants no further request."""
    is_partial: bool = False
    """Some recipients have the message, and others may accept it later. It is retried until the next one is due."""


class Delivery(Struct, frozen=True, kw_only=True):
    """How the last try to send a message to one address went."""

    receiver: str
    to: str = ""
    """As in Message."""
    said: str = ""
    """Why the receiver did not take the message; "" = it took it."""
    at_wall_us: int
    next_wall_us: int = 0
    """When the next try is due; 0 = no message waits for one."""
    waiting: int = 0
    """How many notices wait."""
    given_up: int = 0
    """How many notices were never delivered, since the receiver last took a message."""


class ReceiverTestResult(Struct, frozen=True, kw_only=True):
    """The result of a test message sent by one agent."""

    agent: str
    said: str
    """Why the receiver did not take it; "" = it took it."""
    took_ms: int = 0
