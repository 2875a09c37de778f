"""The holders of standalone jobs: the machines that start them by their own clock."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from meshcron.domain.standalone import Holder
from meshcron.formats.rows import Drop, MetaRow, Row

HOLDER = "holder "
"""The key prefix of the `meta` rows that hold a Holder. The job's uid and the member's number follow."""

_decode = msgspec.json.Decoder(Holder).decode
_encode = msgspec.json.Encoder().encode


class HolderStates(Struct):
    """All holders. Every method that changes them returns the rows to write."""

    by_job: dict[int, dict[int, Holder]] = {}
    """By uid, then by member number. A job that is deleted or no longer standalone keeps those that are leaving."""
    by_member: dict[int, set[int]] = {}
    jobs: set[int] = set()
    """The uids of the standalone jobs."""

    def load(self, meta: Mapping[str, str]) -> None:
        for key, text in meta.items():
            if key.startswith(HOLDER):
                self.put(_decode(text))

    def of(self, uid: int) -> list[Holder]:
        """Return the holders of a job, by member number."""
        return [holder for _, holder in sorted(self.by_job.get(uid, {}).items())]

    def on(self, member: int) -> list[Holder]:
        """Return a member's part in each of its jobs, by uid."""
        return [self.by_job[uid][member] for uid in sorted(self.by_member.get(member, ()))]

    def get(self, uid: int, member: int) -> Holder | None:
        return self.by_job.get(uid, {}).get(member)

    def failure(self, uid: int) -> str:
        """Return the status of a failure that one of a job's machines has not recovered from. Silent ones do not
        count."""
        failing = [holder for holder in self.by_job.get(uid, {}).values() if holder.failure and not holder.is_silent]
        return min(failing, key=lambda holder: holder.member).failure if failing else ""

    def put(self, holder: Holder) -> list[Row]:
        if self.get(holder.uid, holder.member) == holder:
            return []
        self.by_job.setdefault(holder.uid, {})[holder.member] = holder
        self.by_member.setdefault(holder.member, set()).add(holder.uid)
        return [MetaRow(_key(holder), _encode(holder).decode())]

    def drop(self, holder: Holder) -> list[Row]:
        del self.by_job[holder.uid][holder.member]
        self.by_member[holder.member].remove(holder.uid)
        if not self.by_job[holder.uid]:
            del self.by_job[holder.uid]
        if not self.by_member[holder.member]:
            del self.by_member[holder.member]
        return [Drop("meta", (_key(holder),))]


def _key(holder: Holder) -> str:
    return f"{HOLDER}{holder.uid} {holder.member}"
