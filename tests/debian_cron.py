"""When Debian's cron starts a line: a model that shares no code with meshcron, and sixty schedules for it."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import cache
from zoneinfo import ZoneInfo

from meshcron.core.schedule.schedule import parse
from meshcron.domain.constants import SECOND_US

SCHEDULES = re.split(
    r" *[|\n] *",
    """\
* * * * *        | */5 * * * *         | 5-55/10 * * * *  | 0 * * * *         | 0,30 8-18 * * mon-fri
0 3 * * *        | 30 2 * * *          | 30 2 * * 0       | 15 2,3 * * *      | */20 2 * * *
59 23 31 12 *    | 0 0 1 * *           | 0 0 1,15 * 3     | 0 0 1-7 * */7     | 0 0 */2 * 1
0 0 */2 * *      | 0 0 * * */2         | 0 4 * * 7        | 0 4 * * 5-7       | 0 4 * * Sun,WED
0 4 * JAN-mar,12 * | 10-20/3 * * * *   | 0-59/7 1-3 * * * | 3-3 4 * * *       | */59 */23 * * *
0 0 29 2 *       | 1,2,3,10-12 0 * * * | 0 12 13 * fri    | 0 12 * * 1-5      | 00 03 * * 01
@hourly          | @daily              | @midnight        | @weekly           | @monthly
@yearly          | @annually           | @reboot          | 30 0-23/2 * * *   | 30 0-23 * * *
*/90 * * * *     | 0 */48 * * *        | */60 2 * * *     | 15,45 2 * * *     | 0 5 13 * 0-7
0 5 13 * sun-sat | 0 5 */10,8 * sun    | 0 5 2,* * mon    | 0 5 *,2 * thu     | 0 5 1,8,25 * fri-sun
0 22-2,6 * * *   | 0 6 * * sun#2       | 0 6 * */3 *      | 0 6 * * 1-7/2     | 0 6 1-31 * mon
30 1 * * *       | 45 1 * * sat,7      | 7,*/20 2 * * *   | 0 7 */40 * 0,5    | 10-50/100 2 * * *""",
)

STARTS = {
    "Europe/Berlin": ("2026-03-28", "2026-10-24", "2026-12-31"),
    "America/New_York": ("2026-03-07", "2026-10-31", "2026-12-31"),
    "Australia/Lord_Howe": ("2026-10-03", "2026-04-04", "2026-12-31"),
}
"""The first days of three 48-hour periods: the clocks go forward, the clocks go back, and the year changes."""

KEYWORDS = {"@hourly": "0 * * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
KEYWORDS |= dict.fromkeys(("@daily", "@midnight"), "0 0 * * *") | dict.fromkeys(("@yearly", "@annually"), "0 0 1 1 *")
NAMES = [*enumerate("jan feb mar apr may jun jul aug sep oct nov dec".split(), 1)]
NAMES += enumerate("sun mon tue wed thu fri sat".split())
MINUTE = timedelta(minutes=1)


def _values(field: str, whole: str) -> set[int]:
    field = field.lower().partition("#")[0].replace("*", whole)
    for number, name in NAMES:
        field = field.replace(name, str(number))
    items = re.findall(r"(\d+)-?(\d*)/?(\d*)", field)
    return {value for low, high, step in items for value in range(int(low), int(high or low) + 1, int(step or 1))}


@cache
def minutes(zone: str, start: str) -> list[tuple[int, datetime]]:
    """Each minute of 48 hours: its second since 1970, and what the clock shows."""
    moments = (datetime.fromisoformat(start).replace(tzinfo=UTC) + MINUTE * count for count in range(48 * 60))
    return [(int(one.timestamp()), one.astimezone(ZoneInfo(zone)).replace(tzinfo=None)) for one in moments]


def cron_ticks(schedule: str, zone: str, start: str) -> list[int]:
    """The times at which cron starts a line. If its minute or hour begins with *, the line follows the clock. Any other
    line runs once for each matching time of day."""
    if schedule == "@reboot":
        return []
    fields = KEYWORDS.get(schedule, schedule).split()
    minute, hour, day, month, weekday = map(_values, fields, ("0-59", "0-23", "1-31", "1-12", "0-7"), strict=True)
    days = all if "*" in (fields[2][0], fields[4][0]) else any

    def due(clock: datetime) -> bool:
        if clock.minute not in minute or clock.hour not in hour or clock.month not in month:
            return False
        return days((clock.day in day, {clock.isoweekday(), clock.isoweekday() % 7} & weekday))

    if "*" in (fields[0][0], fields[1][0]):
        return [second for second, clock in minutes(zone, start) if due(clock)]
    ticks: list[int] = []
    behind = minutes(zone, start)[0][1]
    for second, clock in minutes(zone, start):
        while behind <= clock:
            ticks += [second] * due(behind)
            behind += MINUTE
    return ticks


def our_ticks(schedule: str, zone: str, start: str, *, crontab_days: bool = True) -> list[int]:
    """The ticks of a job of meshcron in the same 48 hours."""
    parsed = parse(schedule, timezone=zone, crontab_days=crontab_days)
    ticks = [minutes(zone, start)[0][0] - 1]
    while (tick := parsed.next_after(ticks[-1] * SECOND_US)) and tick <= minutes(zone, start)[-1][0] * SECOND_US:
        ticks.append(tick // SECOND_US)
    return ticks[1:]
