# shellcheck shell=sh
# Builds the guest image in the current directory from this machine's Debian sources:
# vmlinuz, initrd, root.img and busybox. The arguments are extra packages.
set -eu
umask 022
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
. /etc/os-release

# shellcheck disable=SC2016 # apt expands these
apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' \
  'Origin: Debian' 'Component: main' 'Identifier: Packages' | sort -u > sources.list
if [ ! -s sources.list ]; then
  echo "apt has no Debian package lists: run apt-get update on a Debian system" >&2
  exit 1
fi

# tiny-initramfs only satisfies the kernel's dependency; the initrd is built below.
packages="linux-image-cloud-amd64 tiny-initramfs busybox-static kmod systemd systemd-sysv dbus
  openssh-server sudo iproute2 nftables procps e2fsprogs drbd-utils postgresql $*"
# shellcheck disable=SC2016 # the hook's shell expands its arguments
mmdebstrap --variant=apt --mode=root --include="$(echo "$packages" | xargs)" \
  --dpkgopt='path-exclude=/usr/share/locale/*/*' \
  --dpkgopt='path-exclude=/usr/lib/postgresql/*/lib/bitcode/*' \
  --setup-hook='d=$1/etc/postgresql-common/createcluster.d; mkdir -p "$d"; echo "create_main_cluster = false" > "$d/lab.conf"' \
  "$VERSION_CODENAME" root sources.list

# Guests reach no mirror and no name server, and get their keys at boot.
rm -f sources.list root/etc/apt/sources.list root/etc/apt/sources.list.d/* root/etc/resolv.conf root/etc/ssh/ssh_host_*
rm -f root/etc/systemd/system/timers.target.wants/* root/etc/systemd/system/getty.target.wants/* \
  root/etc/systemd/system/multi-user.target.wants/e2scrub_reap.service
echo 'global { usage-count no; }' > root/etc/drbd.d/global_common.conf
chroot root useradd --create-home --shell /bin/sh --password '*' admin
echo 'admin ALL=(ALL:ALL) NOPASSWD: ALL' > root/etc/sudoers.d/admin
mkdir root/data root/opt/lab
touch root/etc/.updated root/var/.updated

mv root/boot/vmlinuz-* vmlinuz
cp root/bin/busybox busybox
mkdir -p early/bin early/dev early/proc early/lab early/root
cp busybox early/bin/
{
  echo '#!/bin/busybox sh'
  echo '/bin/busybox mount -t proc proc /proc'
  echo 'mount -t devtmpfs dev /dev'
  chroot root modprobe -S "$(ls root/lib/modules)" --show-depends -a virtio_pci virtio_blk virtio_net |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' | while read -r module; do
      cp "root$module" early/
      echo "insmod /${module##*/}"
    done
  echo 'mount -t ext4 -o ro /dev/vdb /lab'
  echo '. /lab/boot.sh'
} > early/init
chmod 755 early/init
(cd early && find . | ../busybox cpio -o -H newc) > initrd

mke2fs -q -t ext4 -E lazy_itable_init=0 -d root root.img 4G
rm -rf --one-file-system root early
