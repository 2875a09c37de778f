#!/usr/bin/env bash
# Usage: tests/vm/disk.sh COMMAND DIR ARGUMENT
# Builds what the virtual machine boots. Needs root. disk.py is the interface for tests.
#   kernel DIR PACKAGE     download a Debian kernel, and write vmlinuz and initrd
#   disk DIR LAYERS        write disk.img and an SSH key, from overlay layers separated by colons; needs a mount namespace

set -euo pipefail
case ${1--h} in -h | --help) sed -n '2,/^$/s/^# \{0,1\}//p' "$0" && exit ;; esac

kernel() {
    local version number module
    apt-get -qq -o APT::Sandbox::User=root download "$1"
    dpkg-deb --extract ./*.deb package
    version=$(basename package/lib/modules/*)
    cp "package/boot/vmlinuz-$version" vmlinuz
    mkdir -p ram/{bin,dev,modules,new}
    cp "$(command -v busybox)" ram/bin
    if ! chroot ram /bin/busybox true; then echo "needs a static busybox: apt-get install busybox-static" >&2 && exit 1; fi
    depmod -b package "$version"
    modprobe -d package -S "$version" -a --show-depends virtio_pci virtio_blk virtio_net crc32c_generic ext4 |
        awk '$1 == "insmod" && !seen[$2]++ {print $2}' | nl -nrz -w2 |
        while read -r number module; do cp "$module" "ram/modules/$number.ko"; done
    install /dev/stdin ram/init <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
ip address add 10.77.0.1/24 broadcast + dev eth0
ip link set eth0 up
mount -t ext4 -o errors=remount-ro /dev/vda /new
exec switch_root /new /sbin/init
INIT
    (cd ram && find . | cpio --quiet -o -H newc) >initrd
    rm -rf ram package ./*.deb
}

disk() {
    mkdir scratch
    mount -t tmpfs tmpfs scratch
    mkdir -m 755 scratch/{upper,work,root}
    local root=scratch/root
    mount -t overlay overlay -o "lowerdir=$1,upperdir=scratch/upper,workdir=scratch/work" "$root"
    chroot "$root" sh -c 'cd /opt/meshcron && bin/python -m compileall -q lib/*/site-packages/meshcron' # slow under emulation
    ssh-keygen -q -t ed25519 -N '' -C test -f key
    install -D -m 600 key.pub "$root/root/.ssh/authorized_keys"
    printf 'UsePAM no\nKexAlgorithms curve25519-sha256\n' >"$root/etc/ssh/sshd_config.d/vm.conf"
    echo guest >"$root/etc/hostname"
    echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
    tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
    chroot "$root" systemctl --quiet --root / enable ssh.service
    chroot "$root" systemctl --quiet --root / mask serial-getty@ttyS0.service getty.target cron.service ldconfig.service \
        e2scrub_reap.service modprobe@.service dpkg-db-backup.timer e2scrub_all.timer fstrim.timer # there is no udev
    mke2fs -q -t ext4 -m 0 -E lazy_itable_init=0,no_copy_xattrs -d "$root" disk.img 1200M >/dev/null
}

case $1 in
    kernel | disk) cd "$2" && "$1" "$3" ;;
    *) echo "unknown command: $1" >&2 && exit 2 ;;
esac
