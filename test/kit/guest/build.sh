#!/usr/bin/env bash
# Builds a guest from Debian packages in the current folder: the files kernel, initrd and disk. Package guest sets SUITE,
# KERNEL (a suite too), ARCH, PACKAGES and FULL. Logins need no password, because a guest's network has no uplink.
set -euo pipefail
umask 022
bootstrap() { mmdebstrap --quiet --mode=root --skip=check/qemu --arch="$ARCH" "$@" </dev/null; }
# extract only unpacks packages, which is much faster than their installation, above all for another architecture.
extract() { # SUITE FOLDER PACKAGES
  bootstrap --variant=extract --include="$3" "$1" "$2" \
    --setup-hook='for d in bin sbin lib lib64; do mkdir -p "$1/usr/$d"; ln -s usr/$d "$1/$d"; done'
}
script() { { echo '#!/bin/busybox sh'; cat; } >"$1"; chmod +x "$1"; }

kernel() {
  extract "$KERNEL" linux "linux-image-$ARCH busybox-static"
  mv linux/boot/vmlinuz-* kernel
  release=$(ls linux/lib/modules)
  depmod --basedir linux "$release"
  mkdir -p early/{bin,dev,modules,root}
  cp linux/bin/busybox early/bin
  local n=10
  for module in $(modprobe --dirname linux --set-version "$release" --show-depends --all \
    virtio_pci virtio_blk crc32c_generic ext4 | awk '$1 == "insmod" && !seen[$2]++ {print $2}'); do
    xzcat --force "$module" >early/modules/$n.ko
    n=$((n + 1))
  done
  script early/init <<'END'
busybox mount -t devtmpfs dev /dev
for module in /modules/*; do busybox insmod $module; done
busybox mount -t ext4 /dev/vda /root && busybox mount --move /dev /root/dev
exec busybox switch_root /root /sbin/init
END
  (cd early && find . | cpio --quiet --create --format=newc) >initrd
}

small() {
  extract "$SUITE" root "busybox-static kmod dropbear-bin bash $PACKAGES"
  mkdir -p root/{dev,proc,sys,run,tmp,mnt,root,etc/dropbear}
  ln -sfn /run root/var/run
  for program in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi root/sbin/$program; done
  echo 'user::0:0::/root:/bin/sh' >root/etc/passwd
  script root/sbin/init <<'END'
export PATH=/usr/sbin:/usr/bin
busybox mount -t proc proc /proc
busybox mkdir -p /applets /dev/pts /dev/shm; busybox --install -s /applets
for f in /applets/*; do [ ! -e /sbin/${f##*/} -a ! -e /bin/${f##*/} ] && missing="$missing $f"; done; mv $missing /bin
mount -t sysfs sys /sys; mount -t cgroup2 cgroup /sys/fs/cgroup; mount -t tmpfs run /run; mount -t devpts pts /dev/pts
mount -t ext4 -o ro /dev/vdb /mnt; mount --make-rshared /
hostname box; /sbin/modprobe --all virtio_net virtio_rng
ip link set lo up; ip link set eth0 up; ip address add 192.168.3.33/24 dev eth0; ip route add default via 192.168.3.1
dropbearkey -t ed25519 -f /etc/dropbear/dropbear_ed25519_host_key
dropbear -B -E -F &
wait
END
}

full() {
  bootstrap --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' \
    --include="systemd-sysv libpam-systemd dbus udev kmod apparmor sudo openssh-server $PACKAGES" "$SUITE" root
  rm root/etc/dpkg/dpkg.cfg.d/99mmdebstrap # dpkg must sync as on a real machine
  chroot root useradd --create-home --shell /bin/bash --password '' user
  echo 'user ALL=(ALL) NOPASSWD: ALL' >root/etc/sudoers.d/user
  echo 'PermitEmptyPasswords yes' >root/etc/ssh/sshd_config.d/guest.conf
  printf '/dev/vda / ext4 defaults 0 0\n/dev/vdb /mnt ext4 ro,x-systemd.device-timeout=0 0 0\n' >root/etc/fstab
  printf '[Match]\nName=en*\n[Network]\nDHCP=ipv4\n' >root/etc/systemd/network/lan.network
  chroot root systemctl --quiet enable systemd-networkd
  for unit in docker{,.socket} ufw firewalld NetworkManager systemd-resolved apt-daily{,-upgrade}.timer; do
    chroot root systemctl --quiet disable "$unit" 2>/dev/null || true # tests start those that the guest has
  done
}

kernel
if [ "$FULL" = true ]; then full; else small; fi
mkdir -p root/lib/modules; mv linux/lib/modules/* root/lib/modules
echo box >root/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 box\n' >root/etc/hosts
rm -f root/etc/resolv.conf root/etc/apt/sources.list; echo 'nameserver 192.168.3.1' >root/etc/resolv.conf
mkfs.ext4 -q -d root disk 16G
rm -rf --one-file-system root linux early
