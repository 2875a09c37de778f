"""The errors of the etcd client. Each message states the cause and the remedy, and `code` identifies the kind."""

from __future__ import annotations

from meshcron.errors import StartRefused


class EtcdError(StartRefused):
    """A request to etcd failed. It is a StartRefused, so that the start and offline commands report it as it is."""

    code = "etcd_error"


class Unavailable(EtcdError):
    """No member of etcd served the request in time. A write may still take effect."""

    code = "etcd_unavailable"

    def __init__(self, message: str, advice: str = "") -> None:
        """`advice` says what to check if a setting of etcd can cause this failure at one member."""
        super().__init__(message)
        self.advice = advice


class TlsFailed(EtcdError):
    """The TLS settings do not match etcd's, or a certificate file is unusable."""

    code = "etcd_tls"


class AuthFailed(EtcdError):
    """etcd rejects the user name or password, or requires them."""

    code = "etcd_auth"


class Denied(EtcdError):
    """The user may not access the prefix."""

    code = "etcd_permission"


class QuotaExceeded(EtcdError):
    """etcd's database is full. It serves reads, but no writes and no new leases."""

    code = "etcd_quota"

    def __init__(self) -> None:
        super().__init__(
            "etcd's database has reached its quota and accepts no writes; run `etcdctl compact REVISION`, "
            "`etcdctl defrag --cluster` and `etcdctl alarm disarm`, and start etcd with --auto-compaction-retention=1h"
        )


class WrongKey(EtcdError):
    """The data in etcd is encrypted for another cluster key."""

    code = "etcd_wrong_key"


class NewerLayout(EtcdError):
    """A newer version of meshcron wrote the data in etcd."""

    code = "etcd_newer_layout"


class Undecodable(NewerLayout):
    """A value is authentic, so an agent wrote it, but this version cannot decode it."""

    def __init__(self, prefix: str, name: str) -> None:
        super().__init__(f"a newer version of meshcron wrote the key {prefix}/{name} in etcd; upgrade this agent")


class ForeignPrefix(EtcdError):
    """The prefix belongs to another cluster or another program."""

    code = "etcd_foreign_prefix"


class Damaged(EtcdError):
    """A value in etcd was changed by something other than meshcron. `prefix` and `name` form its key."""

    code = "etcd_damaged"
    problem = "is damaged, or was changed by another program"

    def __init__(self, prefix: str, name: str) -> None:
        remedy = (
            f"stop all agents that use etcd, run `etcdctl del --prefix {prefix}/`, "
            "and then `meshcron recover` on the replica with the newest data or `meshcron restore`"
        )
        if name == "leader":
            remedy = f"run `etcdctl del {prefix}/{name}`"
        super().__init__(f"the key {prefix}/{name} in etcd {self.problem}; {remedy}")


class Missing(Damaged):
    """A key was deleted by something other than meshcron."""

    problem = "is missing"


class Superseded(EtcdError):
    """Another agent has changed the keys since this agent read them."""

    code = "etcd_superseded"

    def __init__(self) -> None:
        super().__init__("another agent has changed the cluster's data in etcd meanwhile; try again")
