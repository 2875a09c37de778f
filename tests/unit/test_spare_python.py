"""What a process on the spare Python reports."""

import sys

from meshcron import spare_python


def test_only_a_process_on_the_spare_python_asks_for_the_reinstall(monkeypatch):
    monkeypatch.setattr(sys, "prefix", "/opt/meshcron")
    assert spare_python.warning() == ""
    monkeypatch.setattr(sys, "executable", str(spare_python.PROGRAM))
    assert 'no security updates. Try: run "sudo scripts/install"' in spare_python.warning()
