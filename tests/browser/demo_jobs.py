"""The machines and the 40 jobs of the demo cluster (demo.py): a homelab on a Thursday at 09:41 in Berlin."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from meshcron.domain.constants import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from meshcron.domain.model import Job
from meshcron.service.job_metadata import with_source
from tests.unit.api import api_fake

ZONE = "Europe/Berlin"
NOW_US = api_fake.NOW_US + 16 * DAY_US + 8 * HOUR_US + 41 * MINUTE_US + 20 * SECOND_US

MACHINES = {
    "laptop": {"role": "desktop"},
    "media": {"role": "media", "docker": "yes"},
    "nas": {"role": "storage"},
    "pi": {"role": "dns"},
    "pve1": {"role": "vm", "docker": "yes"},
    "pve2": {"role": "vm", "docker": "yes"},
}
"""The tags of each machine."""

LEADER = "nas"
VOTERS = ("nas", "pve1", "pve2")
OFFLINE = "media"
OFFLINE_SINCE_US = NOW_US - 4 * MINUTE_US
ASLEEP = "laptop"
ASLEEP_SINCE_US = NOW_US - 90 * MINUTE_US


@dataclass(frozen=True)
class Plan:
    """A job, with the duration, output and results of its runs."""

    job: Job
    seconds: float
    """The usual duration."""
    output: str = ""
    fails: tuple[int, ...] = ()
    """The runs that fail, counted back from the latest run, which is 0."""
    error: str = ""
    exit_code: int | None = 1
    """The exit code of the failing runs. None means that they time out."""
    fails_on: str = ""
    """If set, the runs fail only on this machine."""
    hangs: int = 0
    """The run that never ends, counted back like `fails`; 0 = none. The later runs are skipped."""
    warns: tuple[int, ...] = ()
    """The runs that succeed with the job's first warning exit code, counted back like `fails`."""
    memory_mib: int = 0
    """The usual peak memory; 0 = its runs have no figures."""
    unmeasured: tuple[int, ...] = ()
    """The runs that have no figures, counted back like `fails`."""


def job(name: str, schedule: str, on: str, command: str, source: str = "", **fields: Any) -> Job:
    """Returns a job. `on` is a machine, a tag, or an empty string for all machines."""
    key, _, value = on.rpartition("=")
    tags = {key or "meshcron.host": value} if on else None
    made = Job(name=name, schedule=schedule, command=command, tags=tags, **{"timezone": ZONE, **fields})
    return with_source(made, source) if source else made


def after(name: str, parents: str, on: str, command: str, source: str = "", **fields: Any) -> Job:
    return job(name, "@manually", on, command, source, parent_jobs=tuple(parents.split()), **fields)


STORAGE, VM, ONE_VM = "role=storage", "role=vm", "role=vm:1"
RESTIC = {"secrets": {"RESTIC_PASSWORD": "variable"}, "env": {"RESTIC_REPOSITORY": "/tank/restic"}}
HTTP = {"executor": "http", "executor_config": {"url": "https://home.example.org/api/health"}}
DISK_FULL = 'rsync: [receiver] write failed on "/mnt/usb/photos/2029/IMG_4711.CR3": No space left on device (28)'

PLANS = (
    # The nightly backup: a chain with two parents, and a branch for failures. Parents come before their children.
    Plan(job("postgres-dump", "30 1 * * *", "pve1", "pg_dumpall | zstd > /backup/pg.zst", "backup"), 260, "412 MB"),
    Plan(job("nextcloud-export", "30 1 * * *", "pve2", "/opt/nextcloud/export.sh", "backup"), 610, "18,204 files"),
    Plan(
        after("restic-backup", "postgres-dump nextcloud-export", STORAGE, "restic backup /tank", "backup", **RESTIC),
        2900,
        "Files: 214 new, 38 changed, 402113 unmodified\nsnapshot 4f2a91c7 saved",
        fails=(4,),
        error="Fatal: unable to create lock in backend: repository is already locked",
    ),
    Plan(after("restic-prune", "restic-backup", STORAGE, "restic forget -d 14 --prune", "backup", **RESTIC), 700),
    Plan(
        after("offsite-sync", "restic-backup", STORAGE, "rclone sync /tank/restic b2:home", "backup", retries=1),
        4100,
        "Transferred: 3.204 GiB / 3.204 GiB, 100%",
        fails=(2,),
        error="ERROR : Failed to sync: 503 service_unavailable",
    ),
    Plan(after("backup-alert", "restic-backup", "pi", "/opt/bin/led red", "backup", when="failure"), 0.02),
    # Failing, and acknowledged
    Plan(
        job(
            "photos-to-usb",
            "0 4 * * *",
            STORAGE,
            "rsync -a --delete /tank/photos/ /mnt/usb/photos/",
            "backup",
            description="Second copy of the family photos, on the grey USB disk behind the NAS.\n"
            "If the disk is full, replace it with the spare one from the drawer, and run the job again.",
        ),
        1500,
        "sending incremental file list\nsent 1,204,551,002 bytes",
        fails=(0, 1),
        error=DISK_FULL,
        exit_code=11,
    ),
    Plan(
        job("apt-upgrade", "15 6 * * *", "", "apt-get update -q && unattended-upgrade", "system", run_as_user="root"),
        75,
        "All upgrades installed",
        fails=(0,),
        error="E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 2114 (apt)",
        exit_code=100,
        fails_on="pve2",
        memory_mib=140,
    ),
    Plan(
        job("speedtest", "7 */3 * * *", "pi", "speedtest --csv >> /var/log/speed.csv", timeout_us=2 * MINUTE_US),
        38,
        fails=(0, 9),
        exit_code=None,
    ),
    # Running, and waiting
    Plan(job("zfs-scrub", "0 8 * * thu", STORAGE, "zpool scrub -w tank", "system", lock="disks"), 11000, "0 errors"),
    Plan(job("smart-long-test", "30 9 * * thu", STORAGE, "/opt/bin/smart-test long", "system", lock="disks"), 5400),
    Plan(job("paperless-ocr", "35 * * * *", "pve2", "docker exec paperless document_consumer -1", "apps"), 520),
    Plan(job("transcode", "0 9 * * *", "role=media", "/opt/bin/transcode /srv/incoming", "apps", nice=10), 4800),
    Plan(job("jellyfin-scan", "40 */2 * * *", "role=media", "/opt/bin/scan-library", "apps", timezone=""), 95),
    # No machine has the tag; disabled; paused; never run
    Plan(job("immich-face-detection", "0 3 * * *", "gpu=nvidia", "docker exec immich-ml detect", "apps"), 900),
    Plan(job("minecraft-backup", "0 5 * * *", "pve2", "/opt/minecraft/backup.sh", disabled=True), 40),
    Plan(job("old-nas-sync", "0 23 * * *", STORAGE, "rsync -a old-nas:/volume1/ /tank/old/", disabled=True), 300),
    Plan(job("garden-watering", "0 6 * * *", "pi", "/opt/bin/valve 600", paused_until=NOW_US + 60 * DAY_US), 600),
    Plan(job("restore-drill", "@manually", STORAGE, "restic restore latest -t /tmp/drill", "backup", **RESTIC), 900),
    # Frequent
    Plan(job("ddns-update", "*/5 * * * *", "pi", "ddclient -daemon 0"), 0.6, "IP unchanged", (31,), "DNS timeout"),
    Plan(job("nextcloud-cron", "*/5 * * * *", "pve2", "php -f cron.php", "apps", run_as_user="www-data"), 3),
    Plan(job("ups-check", "@every 1m", STORAGE, "upsc ups battery.charge", "system"), 0.02, "100"),
    Plan(job("home-assistant-ping", "*/10 * * * *", ONE_VM, "", "apps", **HTTP), 0.08, "200 OK"),
    Plan(
        job("mail-fetch", "*/20 * * * *", "pve1", "mbsync -a", "apps", concurrency="forbid"),
        7,
        "3 new messages",
        hangs=5,
    ),
    Plan(job("rss-refresh", "*/30 6-23 * * *", "pve1", "miniflux -refresh-feeds", "apps"), 24, "112 feeds"),
    # Hourly
    Plan(job("zfs-snapshot", "0 * * * *", STORAGE, "sanoid --cron", "system"), 4, "24 snapshots kept"),
    Plan(job("zfs-replicate", "10 */4 * * *", STORAGE, "syncoid -r tank pve1:rpool/tank", "backup"), 840),
    Plan(job("disk-space-check", "50 */6 * * *", "", "/opt/bin/df-check 90", "system", timezone=""), 0.04, "ok"),
    Plan(
        job("gitea-mirror", "25 */2 * * *", "pve1", "rsync -a /srv/git nas:/tank", "apps", warning_exit_codes=(24,)),
        48,
        "sent 31,204,551 bytes",
        error="rsync warning: some files vanished before they could be transferred (code 24)",
        warns=(0, 4, 17),
        memory_mib=310,
        unmeasured=(7, 8),
    ),
    Plan(
        job("certbot-renew", "17 0,12 * * *", ONE_VM, "certbot renew -q", "system", retry_delay_us=MINUTE_US),
        9,
        "No renewals were attempted.",
        fails=(1,),
        error="Error: could not reach the ACME server: connection timed out",
    ),
    # Daily and rarer
    Plan(job("vm-backup", "0 22 * * *", VM, "vzdump --all --mode snapshot", "backup"), 3300, "Backup job finished"),
    Plan(job("vaultwarden-backup", "45 2 * * *", "pve1", "sqlite3 db.sqlite3 '.backup /b/vw'", "backup"), 1.4),
    Plan(job("logrotate", "0 0 * * *", "", "logrotate /etc/logrotate.conf", "system", timezone=""), 0.9),
    Plan(job("pihole-gravity", "20 3 * * *", "role=dns", "pihole -g"), 62, "184,220 domains"),
    Plan(job("energy-report", "0 18 * * mon-fri", ONE_VM, "/opt/bin/energy --mail", skip=("holidays",)), 12),
    Plan(job("podcast-download", "30 16 * * *", ASLEEP, "podget -s", "apps", owner="family"), 190, "4 episodes"),
    Plan(job("docker-prune", "0 5 * * sun", "docker=yes", "docker system prune -af", "system"), 33, "Freed 6.1GB"),
    Plan(job("fstrim", "0 1 * * mon", VM, "fstrim -av", "system"), 21, "/: 38.2 GiB trimmed"),
    Plan(job("restic-check", "0 13 * * sat", STORAGE, "restic check", "backup", **RESTIC), 2400, "no errors"),
    Plan(job("archive-bank-statements-and-invoices", "0 7 1,15 * *", "pve2", "/opt/bin/archive-statements"), 140),
)

ACKNOWLEDGED = "speedtest"
