#!/usr/bin/env bash
# Usage: MACHINES=DIR tests/systemd/lxc.sh COMMAND [ARGUMENT...]
# Runs unprivileged LXC containers with systemd and lxcfs on the bridge of machines.sh. Needs root and /dev/fuse.
# lxc.py is the interface for tests.
#   boot NAME LAYERS USR   boot mN with the address 10.77.0.N, on overlay layers separated by colons. USR has the layers
#                          that add the programs of LXC to /usr; only this container's monitor sees them
#   run NAME COMMAND...    run a command as the container's root
#   off NAME               kill the container; the disk remains

set -euo pipefail
case ${1--h} in -h | --help) sed -n '2,/^$/s/^# \{0,1\}//p' "$0" && exit ;; esac

: "${MACHINES:?name a directory for the machines}"
name=${2:?name a container}
home=$MACHINES/$name
network=mc$(printf %s "$MACHINES" | cksum | cut -d' ' -f1)
cgroup=$(findmnt -nt cgroup2 -o TARGET | head -1)$(sed -n 's/^0:://p' /proc/self/cgroup)/$network-lxc-$name
first_id=100000 # on the host, of the container's users and groups

shift_owners() { # ROOT: as when LXC unpacks an image
    python3 - "$1" "$first_id" <<'END'
import os, stat, sys

root, first_id = sys.argv[1], int(sys.argv[2])
paths = [os.path.join(parent, name) for parent, directories, files in os.walk(root) for name in directories + files]
for path in root, *paths:
    status = os.lstat(path)
    if status.st_uid < first_id:
        os.lchown(path, status.st_uid + first_id, status.st_gid + first_id)
        if status.st_mode & (stat.S_ISUID | stat.S_ISGID):  # a change of the owner clears these bits
            os.chmod(path, status.st_mode)
END
}

configuration() { # Debian's defaults for an unprivileged container, which include seccomp and lxcfs
    cat <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.uts.name = $name
lxc.rootfs.path = dir:/run/rootfs
lxc.idmap = u 0 $first_id 65536
lxc.idmap = g 0 $first_id 65536
lxc.cgroup.relative = 1
lxc.mount.auto = cgroup:rw:force
lxc.apparmor.profile = unconfined
lxc.net.0.type = veth
lxc.net.0.link = br0
lxc.net.0.flags = up
lxc.net.0.hwaddr = $(printf '02:00:0a:4d:00:%02x' "${name#m}")
lxc.net.0.ipv4.address = 10.77.0.${name#m}/24
END
}

monitor() { # NAME LAYERS USR: runs in new mount and cgroup namespaces, until the container powers off
    mount -t sysfs sysfs /sys
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mount -t overlay overlay -o "lowerdir=/usr:$3" /usr
    mount -t tmpfs -o mode=755 tmpfs /run
    mkdir -p /run/rootfs "/run/containers/$name"
    rm -rf "$home/work" && mkdir "$home/work"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$home/disk,workdir=$home/work,metacopy=on,volatile" /run/rootfs
    shift_owners /run/rootfs
    echo "root:$first_id:65536" >/run/subordinate-ids
    mount --bind /run/subordinate-ids /etc/subuid
    mount --bind /run/subordinate-ids /etc/subgid
    mount -t tmpfs -o mode=755 tmpfs /var/lib
    mkdir /var/lib/lxcfs
    lxcfs -f /var/lib/lxcfs &
    until [ -e /var/lib/lxcfs/proc/uptime ]; do kill -0 $! && sleep 0.1 || exit; done
    configuration >"/run/containers/$name/config"
    lxc-start --foreground --name "$name" --lxcpath /run/containers || true
    kill $!
}

boot() {
    off
    mkdir -p "$home/disk" "$cgroup"
    (
        echo 0 >"$cgroup/cgroup.procs"
        exec setsid nsenter --net="/run/netns/$network" unshare --mount --cgroup "$0" monitor "$@"
    ) </dev/null >"$home/boot.log" 2>&1 &
    for _ in {1..480}; do
        case $(run "$name" systemctl is-system-running 2>/dev/null </dev/null) in running | degraded) return 0 ;; esac
        kill -0 $! || break
        sleep 0.25
    done
    cat "$home/boot.log" >&2
    return 1
}

run() {
    local scope pid
    scope=$(find "$cgroup" -path '*/lxc.payload*' -name init.scope -print -quit 2>/dev/null) || true # moves at a reboot
    if [ -z "$scope" ] || ! read -r pid <"$scope/cgroup.procs"; then
        echo "$name is off" >&2
        return 255
    fi
    mkdir -p "${scope%/*}/login"
    (
        echo 0 >"${scope%/*}/login/cgroup.procs"
        exec nsenter -t "$pid" -a --no-fork /bin/sh -c '"$@"; exit' - \
            env -i -C /root HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:2}"
    )
}

off() {
    if [ ! -d "$cgroup" ]; then return; fi
    echo 1 >"$cgroup/cgroup.kill"
    while grep -qs 'populated 1' "$cgroup/cgroup.events"; do sleep 0.1; done
    find "$cgroup" -depth -type d -delete
}

case $1 in
    boot | run | off | monitor) "$@" ;;
    *) echo "unknown command: $1" >&2 && exit 2 ;;
esac
