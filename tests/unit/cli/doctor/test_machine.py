"""The checks of `doctor` that look at this machine. tests/systemd/test_doctor.py runs them with a real systemd."""

from __future__ import annotations

from pathlib import Path

import pytest

from meshcron.cli.doctor import machine
from meshcron.cli.doctor.findings import Finding
from meshcron.cli.machine import service
from meshcron.runtime import volume
from tests.certificates import certificate

FSTAB = r"""
UUID=1 / ext4 nofail 0 1
UUID=2 /boot/efi vfat nofail
UUID=3 none swap sw,nofail
UUID=4 /srv/nofail ext4 defaults
UUID=5 /srv/short
# UUID=6 /srv/old ext4 nofail
UUID=7 /srv/my\040disk ext4 defaults,nofail 0 2
"""
UNIT = r"srv-my\x20disk.mount"
OFFER = Finding(
    "disk",
    "ok",
    "a shutdown may unmount /srv/my disk (nofail) before jobs have ended",
    f'to prevent that, add the lines "[Unit]" and "After={UNIT}" with "systemctl edit meshcron"',
)


@pytest.mark.parametrize(
    ("before", "findings"),
    [("umount.target", [OFFER]), ("umount.target meshcron.service", []), ("local-fs.target", [])],
)
def test_doctor_offers_a_drop_in_for_a_nofail_disk_until_its_unmount_waits_for_the_service(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str, findings: list[Finding]
) -> None:
    (tmp_path / "fstab").write_text(FSTAB)
    monkeypatch.setattr(volume, "FSTAB", tmp_path / "fstab")
    monkeypatch.setattr(service, "has_systemd", lambda: True)
    monkeypatch.setattr(service, "systemctl", lambda *args: {"/srv/my disk": f"Id={UNIT}\nBefore={before}\n"}[args[-1]])
    assert list(machine.check_shutdown_order()) == findings


def test_doctor_reports_a_key_that_does_not_match_the_certificate_but_not_one_that_it_cannot_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def finding_with(key_file: Path) -> Finding:
        (tmp_path / "meshcron.toml").write_text(f'tls_cert = "{chain}"\ntls_key = "{key_file}"\n')
        return machine.read_configuration(tmp_path / "data", is_service=False)[1]

    monkeypatch.setenv("MESHCRON_CONFIG", str(tmp_path / "meshcron.toml"))
    (tmp_path / "other").mkdir()
    (chain, key), (_, other_key) = certificate(tmp_path), certificate(tmp_path / "other")
    assert [finding_with(one).status for one in (key, tmp_path / "unreadable")] == ["ok", "ok"]
    assert finding_with(other_key) == Finding(
        "configuration",
        "problem",
        f"the next start will fail: tls_cert {chain}: cannot be used: {other_key} is the key of another certificate",
        "use the key that was created with this one",
    )
