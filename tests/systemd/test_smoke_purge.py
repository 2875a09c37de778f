"""`apt purge` of a package that has only our postrm. CI runs it; test_debian_package.py has the whole package."""

import re

import pytest

from tests.systemd.layers import CHECKOUT

pytestmark = pytest.mark.systemd

CONTROL = "Package: meshcron\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: a test\n"
INSTALL = "dpkg --install package.deb"
PURGE = f"{INSTALL} && apt-get --yes purge '?obsolete ?name(meshcron)'"
FILL = "for place in /var/lib /etc; do mkdir -p $place/meshcron && echo {} >$place/meshcron/file; done"


@pytest.fixture
def machine(machines):
    machine = machines.add()
    machine.run("install -Dt package/DEBIAN /src/conf/debian/postrm && cat >package/DEBIAN/control", stdin=CONTROL)
    machine.run("dpkg-deb --build package")
    return machine


def files(machine):
    return sorted(machine.attempt("grep -H . {/etc,/var/lib}/meshcron*/file").stdout.split())


def test_a_purge_renames_both_directories_and_prints_how_to_restore_or_delete_them(machine):
    assert "cluster key" not in machine.run(PURGE)
    first = machine.run(f"{FILL.format('first')} && {PURGE}")
    second = machine.run(f"{FILL.format('second')} && {PURGE}")
    assert "the cluster key remain" in first
    machine.run("test ! -e /var/lib/meshcron && test ! -e /etc/meshcron")
    for command in *re.findall(r"mv -T .*", first), *re.findall(r"rm -r .*", second):
        machine.run(command)
    assert files(machine) == ["/etc/meshcron/file:first", "/var/lib/meshcron/file:first"]

    [pattern] = re.findall(r"apt purge ('.*')", (CHECKOUT / "docs/upgrading.md").read_text())
    machine.run(INSTALL)
    assert "meshcron" in machine.run("apt list '?obsolete'")
    selected = machine.run(f"apt list {pattern}")
    assert ("meshcron" in selected, "curl" in selected) == (False, True)  # this machine has no repository at all


def test_a_purge_leaves_a_mount_point_the_target_of_a_link_and_another_installation(machine):
    machine.run("mkdir /srv/{data,etc} /var/lib/meshcron && mount --bind /srv/data /var/lib/meshcron")
    machine.run(f"ln -s /srv/etc /etc/meshcron && {FILL.format('kept')}")
    machine.run(f"touch /etc/systemd/system/meshcron.service && {PURGE}")
    assert files(machine) == ["/etc/meshcron/file:kept", "/var/lib/meshcron/file:kept"]

    output = machine.run(f"rm /etc/systemd/system/meshcron.service && {PURGE}")
    assert ("/var/lib/meshcron is a mount point" in output, "the files in /srv/etc" in output) == (True, True)
    assert files(machine) == ["/etc/meshcron.purged-1/file:kept", "/var/lib/meshcron/file:kept"]
