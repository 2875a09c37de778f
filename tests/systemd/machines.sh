#!/usr/bin/env bash
# Usage: MACHINES=DIR tests/systemd/machines.sh COMMAND [ARGUMENT...]
# Runs Debian machines with a real systemd as PID 1 on a private bridge. Needs root, mmdebstrap, iproute2, overlayfs and
# cgroup2. machines.py builds the layers of their disks and is the interface for tests.
#   debian ROOT            install Debian into a directory
#   bridge                 create the network; the bridge has the address 10.77.0.254 in the namespace that this prints
#   boot NAME LAYERS       boot mN with the address 10.77.0.N, on overlay layers separated by colons
#   run NAME COMMAND...    run a command as root on a machine
#   freeze NAME 1|0        stop all processes of a machine, or let them continue
#   off NAME               cut the power; the disk remains
#   remove                 delete all machines and the bridge
# Each machine has its own disk, machine ID, boot ID, MAC address, processes, cgroup subtree and network. It boots again
# after `reboot`. The machines share the kernel and the clock, and cutting the power loses no unwritten data.
# A machine with BusyBox's init (openrc.py) has setpriv in /harness, and writes "running" to /run/booted after its boot.

set -euo pipefail
case ${1--h} in -h | --help) sed -n '2,/^$/s/^# \{0,1\}//p' "$0" && exit ;; esac

: "${MACHINES:?name a directory for the machines}"
network=mc$(printf %s "$MACHINES" | cksum | cut -d' ' -f1)
cgroup=$(findmnt -nt cgroup2 -o TARGET | head -1)$(sed -n 's/^0:://p' /proc/self/cgroup)/$network
packages=systemd,systemd-sysv,dbus,python3-venv,cron,sudo,iproute2,nftables,procps,curl,tzdata,libfaketime
packages+=,openssh-server,openssh-client,bash-completion
rebooted=129 # the kernel ends PID 1 of a namespace with SIGHUP when it calls reboot(2)

debian() {
    mmdebstrap --quiet --mode=root --variant=apt --include="$packages" bookworm "$1"
    rm -f "$1/var/lib/dbus/machine-id" "$1/etc/hostname"
    : >"$1/etc/machine-id"
    : >"$1/etc/resolv.conf"
    printf '[global]\nno-index = true\nfind-links = /wheels\n' >"$1/etc/pip.conf"
    systemctl --quiet --root "$1" disable ssh.service apt-daily.timer apt-daily-upgrade.timer
}

bridge() {
    ip netns add "$network"
    ip -n "$network" link add br0 up address 02:00:0a:4d:00:fe type bridge mcast_snooping 0
    ip -n "$network" address add 10.77.0.254/24 dev br0
    echo "$network"
}

init() { # NAME LAYERS: runs as PID 1 of the new namespaces, and becomes the machine's init
    cd "$MACHINES/$1"
    hostname "$1"
    mount -t overlay overlay -o "lowerdir=$2,upperdir=disk,workdir=work,volatile" mnt
    cd mnt
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty} dev/
    mkdir dev/pts
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    mount --bind -o ro proc/sys proc/sys
    if [ -e proc/sysrq-trigger ]; then mount --bind dev/null proc/sysrq-trigger; fi
    cat /proc/sys/kernel/random/uuid >run/.boot_id
    mount --bind -o ro run/.boot_id proc/sys/kernel/random/boot_id
    pivot_root . mnt
    cd /
    umount -l /mnt
    PATH=/harness:$PATH
    exec env -i container=other "$(command -v setpriv)" \
        --bounding-set -sys_time,-sys_module,-sys_rawio,-syslog,-mknod,-wake_alarm /sbin/init
}

power() { # NAME LAYERS: runs a machine until it powers off
    local status=$rebooted
    while [ "$status" = "$rebooted" ]; do
        rm -rf "$MACHINES/$1/work" && mkdir "$MACHINES/$1/work" # overlayfs refuses the work directory of a volatile mount
        (
            echo 0 >"$cgroup/$1/cgroup.procs"
            exec nsenter --net="/run/netns/$network-$1" unshare --mount --pid --uts --ipc --cgroup --kill-child "$0" init "$@"
        ) &
        echo $! >"$MACHINES/$1/pid"
        wait $! && status=0 || status=$?
    done
}

boot() {
    local inside=$network-$1 number=${1#m}
    off "$1"
    mkdir -p "$MACHINES/$1"/{disk,mnt} "$cgroup/$1"
    ip netns add "$inside"
    ip -n "$network" link add "$1" up master br0 type veth \
        peer name eth0 address "$(printf '02:00:0a:4d:00:%02x' "$number")" netns "$inside"
    ip -n "$inside" address add "10.77.0.$number/24" dev eth0
    ip -n "$inside" link set eth0 up
    setsid "$0" power "$@" </dev/null >"$MACHINES/$1/boot.log" 2>&1 &
    for _ in {1..480}; do
        case $(run "$1" sh -c 'cat /run/booted || systemctl is-system-running' 2>/dev/null </dev/null) in
            running | degraded) return 0 ;;
        esac
        sleep 0.25
    done
    cat "$MACHINES/$1/boot.log" >&2
    return 1
}

systemd_pid() { # NAME: the cgroup guards against a process ID that was reused
    local pid
    pid=$(cat "$MACHINES/$1/pid" 2>/dev/null) && grep -qsx "$pid" "$cgroup/$1/cgroup.procs" && pgrep -P "$pid"
}

run() {
    local pid
    if ! pid=$(systemd_pid "$1") || ! grep -qsxE 'systemd|init' "/proc/$pid/comm"; then
        echo "$1 is off" >&2
        return 255
    fi
    mkdir -p "$cgroup/$1/login"
    (
        echo 0 >"$cgroup/$1/login/cgroup.procs"
        # The shell is the parent, because nsenter would stop itself when a shutdown stops its child, and never reap it.
        exec nsenter -t "$pid" -a --no-fork /bin/sh -c 'cd /root && "$@"; exit' - \
            env -i HOME=/root LANG=C.UTF-8 PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:2}"
    )
}

freeze() {
    echo "$2" >"$cgroup/$1/cgroup.freeze"
}

off() {
    local pid
    if pid=$(systemd_pid "$1"); then kill -9 "$pid"; fi
    while grep -qs 'populated 1' "$cgroup/$1/cgroup.events"; do sleep 0.1; done
    if [ -d "$cgroup/$1" ]; then find "$cgroup/$1" -depth -type d -delete; fi
    ip -n "$network" link delete "$1" 2>/dev/null || true
    ip netns delete "$network-$1" 2>/dev/null || true
    rm -f "$MACHINES/$1/pid"
}

remove() {
    local directory
    for directory in "$MACHINES"/m[0-9]*; do
        if [ -d "$directory" ]; then off "${directory##*/}" && rm -rf "$directory"; fi
    done
    ip netns delete "$network" 2>/dev/null || true
    if [ -d "$cgroup" ]; then rmdir "$cgroup"; fi
}

case $1 in
    debian | bridge | boot | run | freeze | off | remove | power | init) "$@" ;;
    *) echo "unknown command: $1" >&2 && exit 2 ;;
esac
