"""The types of a job in the OpenAPI document, derived from the table of job fields."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, NotRequired, TypedDict, assert_never

from msgspec import Meta

from meshcron.domain import field_types as types
from meshcron.domain.field_types import Field, FieldType
from meshcron.domain.job_fields import FIELDS, default_of, default_text
from meshcron.domain.model import SecretForm
from meshcron.service.health.words import WORDS
from meshcron.service.schema.json_types import Duration, Name, Time, about, one_of
from meshcron.service.standalone import KINDS

_MAP_VALUES: dict[str, Any] = {"secrets": SecretForm, "maps": dict[str, str]}
"""The type of the values of a map, unless they are strings."""


def _typed_dict(name: str, doc: str, annotations: dict[str, Any], *, total: bool) -> Any:
    make: Any = TypedDict
    made = make(name, annotations, total=total)
    made.__doc__ = doc
    return made


def optional(name: str, doc: str, annotations: dict[str, Any]) -> Any:
    """A type in which each of these fields may be missing or null."""
    return _typed_dict(name, doc, {key: kind | None for key, kind in annotations.items()}, total=False)


def _annotation(field: Field, *, is_member: bool = False) -> Any:
    """The type of a field in a response, with its description. A member that is not set is omitted instead of null."""
    kind: Any = _type(field.type, field)
    if field.type == types.String("name") and not field.required:
        kind = str  # it may be empty
    default = f" Default: {text}." if (text := default_text(field)) else ""
    described: Any = Annotated[kind, about(field.description + default)]
    is_unset_list = isinstance(field.type, types.List) and default_of(field) is None and not is_member
    return described | None if field.nullable or is_unset_list else described


def _type(kind: FieldType, field: Field) -> Any:
    generic: Any
    match kind:
        case types.String(form):
            return Name if form == "name" else str
        case types.Boolean():
            return bool
        case types.Integer(least, most):
            return Annotated[int, Meta(ge=least, le=most)]
        case types.Number():
            return Annotated[float, Meta(ge=kind.least, le=kind.most)]
        case types.Size():
            return Annotated[int, Meta(ge=0)]
        case types.Duration() | types.Time():
            return Time if isinstance(kind, types.Time) else Duration
        case types.Choice(labels):
            return Annotated[str, one_of(*labels)]
        case types.List(item):
            generic = list
            return generic[_type(item, field)]
        case types.Map(of):
            generic = dict
            return generic[str, _MAP_VALUES.get(of, str)]
        case types.Object(struct, members):
            inner = {member.name: _annotation(member, is_member=True) for member in members}
            return _typed_dict(struct.__name__, field.help, inner, total=False) if struct else dict[str, str]
        case _:
            assert_never(kind)


ANNOTATIONS: dict[str, Any] = {field.key: _annotation(field) for field in FIELDS} | {
    "parent_job": Annotated[str, about("Dkron's name for the first of parent_jobs.")]
}
"""The type of each key of a job definition."""

JobInput: Any = optional(
    "JobInput",
    "A job definition. A new job needs a name, a command or request, and a schedule or a parent. "
    "null selects the default.",
    ANNOTATIONS,
)


class LastRunJson(TypedDict):
    """The worst result of the last finished run."""

    status: str
    agents: Sequence[str]
    others: Annotated[int, about("The number of machines on which the run had a better result.")]


class MissedJson(TypedDict):
    """The newest run that unexpectedly did not start, until a later run takes its place."""

    run_id: str
    scheduled_at: Time
    agents: Annotated[Sequence[str], about("The machines that missed it. Empty if it was never assigned.")]
    reason: str
    acknowledged: bool


class SeenJson(TypedDict):
    """The acknowledgement of the last failure."""

    run_id: str
    by: str
    at: Time


class NoteJson(TypedDict):
    """Something about a standalone job on one machine that its results do not show."""

    kind: Annotated[str, one_of(*KINDS)]
    machine: str
    text: str
    since: NotRequired[Time]
    until: NotRequired[Time]


class StandaloneJson(TypedDict):
    """Present if the job is standalone, or if a machine may still start it by itself."""

    machines: Sequence[str]
    notes: Annotated[Sequence[NoteJson], about("The most important first. With no_report, the status may be outdated.")]


class JobHealthJson(TypedDict):
    """Whether the job's work is being done. The command line, the web UI and the metrics show this status."""

    status: Annotated[str, one_of(*WORDS)]
    also: NotRequired[Annotated[Sequence[str], about("The other statuses that apply, such as paused beside failed.")]]
    reason: Annotated[str, about("A sentence that says why. Its times are in UTC.")]
    reason_parts: NotRequired[Annotated[Sequence[str], about("The reason as text and RFC 3339 times, alternately.")]]
    needs_attention: Annotated[bool, about("The job has a problem that nobody has acknowledged.")]
    warning: Annotated[bool, about("The job needs attention, cannot run, or waits for something other than sleep.")]
    result: Annotated[str | None, about("The worst last result among the job's machines. Empty before the first run.")]
    running: bool | None
    note: Annotated[str, about("What keeps the job from running, in a few words.")]
    asleep: Annotated[Sequence[str] | None, about("The job's machines that are offline and have sometimes_offline.")]
    overdue_since: NotRequired[Time]
    warning_exit_code: NotRequired[Annotated[int, about("Set if the last success on a machine had a warning.")]]


class RecentRunJson(TypedDict):
    run_id: str
    status: str
    duration_ms: int
    warning_exit_code: NotRequired[int]


class JobStateJson(TypedDict):
    """The keys that a response adds to the definition of a job."""

    success_count: int
    error_count: int
    last_success: Time
    last_error: Time
    status: Annotated[str, about("running, or the status of the last execution. Empty before the first run.")]
    skip_reason: Annotated[str | None, about("Why the last scheduled run did not start on any machine.")]
    wait_reason: Annotated[str | None, about("Why a run that is due has not started.")]
    waits_for: Annotated[Sequence[str] | None, about("Offline machines that will catch up on a missed run.")]
    last_run: LastRunJson | None
    next: Time | None
    dependent_jobs: Sequence[str]
    error: NotRequired[Annotated[str, about("An internal error. Each value that could not be computed is null.")]]
    pairing: NotRequired[Annotated[str, about("Which runs of several parents start the job. Not in lists.")]]
    health: NotRequired[Annotated[JobHealthJson, about("May be absent in the response to a write.")]]
    missed: NotRequired[MissedJson]
    seen: NotRequired[SeenJson]
    standalone_state: NotRequired[StandaloneJson]
    warnings: NotRequired[Annotated[Sequence[str], about("Likely mistakes in the request, which still succeeded.")]]
    hints: NotRequired[Annotated[Sequence[str], about("Advice that may also apply to a correct job. On request.")]]
    as_of: NotRequired[Annotated[Time, about("After rerun and run-as-of: the MESHCRON_SCHEDULED_AT of the new run.")]]
    backfill: NotRequired[Annotated[bool, about("After rerun and run-as-of: whether the run is a backfill or custom.")]]
    words: NotRequired[Annotated[str, about("With ?recent: the schedule in words.")]]
    usual_ms: NotRequired[Annotated[int, about("With ?recent: the median duration of successful runs.")]]
    recent: NotRequired[Sequence[RecentRunJson]]


if TYPE_CHECKING:
    JobJson = dict[str, object]  # a type checker cannot see the keys that come from the table
else:

    class JobJson(_typed_dict("Definition", "", ANNOTATIONS, total=True), JobStateJson):
        """A job with its current state. A client can send it back unchanged."""

        id: Annotated[str, about("The same as name.")]
