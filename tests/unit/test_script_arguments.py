"""A script uses all of its arguments, or refuses them before it does anything."""

import shlex

import pytest

from tests.unit.test_scripts import run


@pytest.mark.parametrize(
    "line",
    [
        "job-list backup",
        "job-list --shrot",
        "job-list --short backup",
        "cluster-status http://127.0.0.1:1",
        "cluster-status --short db1",
        "smoke-test http://127.0.0.1:1 token",
        "smoke-test ''",
        "smoke-test --short",
        "quickstart stop web1",
        "quickstart '' stop",
        "demo-failover --ledger etcd",
        "upgrade-rolling --deb missing-a.deb --deb missing-b.deb localhost",
        "upgrade-rolling --timeout 10 --timeout 20 --deb missing.deb localhost",
        "executions a b",
        "job-rm a b",
        "job-run a --on web1",
        "job-show a b",
        "job-toggle a off",
        "deb a b",
        "bundle amd64 a b",
    ],
)
def test_an_argument_that_a_script_would_not_use_is_refused(line, tmp_path):
    script, *arguments = shlex.split(line)
    done = run(script, *arguments, MESHCRON_DATA_DIR=tmp_path)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith(f"usage: scripts/{script}")
