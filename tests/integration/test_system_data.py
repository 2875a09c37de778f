"""meshcron uses the time zones and the CAs of the system, even if its Python has copies of its own."""

import os
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from meshcron import tls
from tests.programs import needs

OWN_ZONES = """
import sys, zoneinfo
zoneinfo.reset_tzpath([sys.argv[1]])  # as in conda-forge's build
from meshcron.core.schedule.wall_clock import wall_clock
print(wall_clock("Asia/Tokyo").offset(0) // 3600, wall_clock("Asia/Own").offset(0))
"""


@pytest.mark.parametrize(("is_chosen", "hours"), [(False, "9"), (True, "0")])
def test_the_zones_of_the_system_come_first_unless_the_user_chooses_others(tmp_path, is_chosen, hours):
    (tmp_path / "Asia").mkdir()
    for name in "Tokyo", "Own":
        Path("/usr/share/zoneinfo/UTC").copy(tmp_path / "Asia" / name)
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONTZPATH"}
    variables |= {"PYTHONTZPATH": str(tmp_path)} if is_chosen else {}
    printed = subprocess.check_output([sys.executable, "-c", OWN_ZONES, tmp_path], env=variables, text=True)
    assert printed.split() == [hours, "0"]


@pytest.fixture
def cas(tmp_path, monkeypatch):
    """Two CAs. The system trusts the one named `system`."""
    for name in "system", "other":
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}"
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)
    monkeypatch.setattr(tls, "SYSTEM_CA_FILES", (str(tmp_path / "missing"), str(tmp_path / "system")))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    return tmp_path


def trusted(**arguments):
    return [ca["subject"][0][0][1] for ca in tls.client_context(**arguments).get_ca_certs()]


@needs("openssl")
def test_a_client_trusts_only_the_cas_of_the_system_unless_the_user_chooses_others(cas, monkeypatch):
    assert trusted() == ["system"]
    assert trusted(ca_file=str(cas / "other")) == trusted(ca=(cas / "other").read_text()) == ["other"]
    monkeypatch.setenv("SSL_CERT_FILE", str(cas / "other"))
    assert trusted() == ["other"]


@needs("openssl")
def test_a_client_still_verifies_if_the_file_of_the_system_is_empty(cas):
    (cas / "system").write_text("")
    assert (trusted(), tls.client_context().verify_mode) == ([], ssl.CERT_REQUIRED)
