"""Searches the calendar for the times that match a cron expression, with croniter.

croniter is given local time as if it were UTC, so it sees no daylight saving changes; wall_clock.py handles those.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from datetime import date
from functools import lru_cache
from typing import Final

from croniter import croniter

from meshcron.core.schedule.cron import read_fields
from meshcron.core.schedule.wall_clock import DAY_S, FIRST_S, next_match, next_slot, wall_clock

# A fifth Monday in February is the rarest date. It occurs every 28 years, with one gap of 40 (2072 to 2112).
_YEARS_BETWEEN_MATCHES_MAX: Final = 50

_YEAR_S: Final = 366 * DAY_S
_FIRST_DAY: Final = date(1970, 1, 1).toordinal()

# The size of the cache of matchers, at about 2 kB each. On a cache miss, building one takes 0.1-0.3 ms.
_CALENDARS_MAX: Final = 4096


class CronMatcher:
    """Finds the local times that match a cron expression, ignoring daylight saving changes.

    A search mutates the shared croniter objects, so each search copies them, which takes 4 us. `fits` is an optional
    filter for the matched days.
    """

    __slots__ = ("_fits", "_searches")

    def __init__(self, searches: tuple[croniter, ...], fits: Callable[[date], bool] | None = None) -> None:
        self._searches = searches
        self._fits = fits

    @property
    def matches(self) -> bool:
        """Whether any date matches the expression. February 30, for example, never does."""
        return self.next(FIRST_S) is not None

    def next(self, reading: int) -> int | None:
        found = self._next(reading)
        while found is not None and not self._counts(found):
            if found - reading > _YEARS_BETWEEN_MATCHES_MAX * _YEAR_S:
                return None
            found = self._next(found - found % DAY_S + DAY_S - 1)
        return found

    def previous(self, reading: int) -> int | None:
        found = self._previous(reading)
        while found is not None and not self._counts(found):
            if reading - found > _YEARS_BETWEEN_MATCHES_MAX * _YEAR_S:
                return None
            found = self._previous(found - found % DAY_S)
        return found

    def _next(self, reading: int) -> int | None:
        return min((int(copy(search).get_next(float, reading)) for search in self._searches), default=None)

    def _previous(self, reading: int) -> int | None:
        return max((int(copy(search).get_prev(float, reading)) for search in self._searches), default=None)

    def _counts(self, reading: int) -> bool:
        return self._fits is None or self._fits(date.fromordinal(_FIRST_DAY + reading // DAY_S))


@lru_cache(maxsize=4096)
def next_instant(timezone: str, expression: str, instant: int, *, fixed: bool, both_days: bool) -> int | None:
    """Return the first scheduled time after `instant`, in Unix seconds, or None if there is none.

    The result is cached, because it is needed to validate a job, to propose it for the log, and to schedule it.
    """
    search = next_slot if fixed else next_match
    return search(wall_clock(timezone), matcher_of(expression, both_days), instant)


@lru_cache(maxsize=_CALENDARS_MAX)
def matcher_of(expression: str, both_days: bool) -> CronMatcher:
    """Return the matcher of a canonical expression. With `both_days`, a day must match both day fields."""
    fields = read_fields(expression)
    patterns = fields.wider_patterns() if both_days else fields.patterns()
    searches = (croniter(pattern, 0.0, max_years_between_matches=_YEARS_BETWEEN_MATCHES_MAX) for pattern in patterns)
    return CronMatcher(tuple(searches), fields.has_day if both_days or fields.has_working_days else None)
