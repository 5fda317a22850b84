# shellcheck shell=sh
# The steps that run on a node, as root. Configuration and mount point are in /run, so a
# reboot never starts the resource by itself. $state/disk links to the backing device.
resource=holdfast-lab
device=/dev/drbd943
state=/run/holdfast-drbd

fail() { echo "$*" >&2; exit 1; }
adm() { drbdadm -c $state/drbd.conf "$@"; }

# inspect prints the host name and the module's version.
inspect() {
  command -v drbdadm >/dev/null || fail "drbdadm is missing: run apt-get install drbd-utils"
  [ -e /proc/drbd ] || modprobe -q drbd ||
    fail "kernel $(uname -r) has no drbd module: install linux-modules-extra-$(uname -r) on Ubuntu, or drbd-dkms"
  [ ! -e $state ] || fail "another run left its DRBD resource here: run holdfast lab clean with this study"
  [ ! -e /sys/block/${device#/dev/} ] || fail "$device is in use by another DRBD resource: use another host"
  read -r _ version _ < /proc/drbd
  echo "$(uname -n) $version"
}

# regions DEVICE SIZE sets the length and offset of the tail that covers DRBD's metadata.
# The volume writes only to that tail and to the first SIZE bytes.
regions() {
  total=$(blockdev --getsize64 "$1")
  tail=$(( (total / 8589934592 + 2) * 1048576 ))
  offset=$((total - tail))
  [ $offset -ge "$2" ] || fail "$1 is too small: the volume needs $(( ($2 + tail) / 1048576 )) MiB"
}

# check_device DEVICE SIZE changes nothing.
check_device() {
  [ -b "$1" ] || fail "$1 is not a block device: check drbd_device"
  # wipefs opens the device exclusively, which fails if it is mounted or held.
  wipefs --no-act --all "$1" >/dev/null 2>&1 || [ -n "$(blkid -p -o value -s PTTYPE "$1")" ] ||
    fail "$1 is in use or read-only: see lsblk, and name an unused device"
  regions "$1" "$2"
  erase="name an empty device, or erase this one with blkdiscard --zeroout --force"
  found=$(wipefs --no-act --noheadings --output TYPE,LABEL "$1" | tr -s '\n ' ' ')
  [ -z "$found" ] || fail "$1 holds data (${found% }): $erase"
  { cmp -s -n "$2" "$1" /dev/zero && cmp -s -n $tail -i $offset:0 "$1" /dev/zero; } || fail "$1 holds data: $erase"
}

configure() { (umask 077; cat > $state/drbd.conf); }

# use_backing PATH links a device, or a loop device over a file.
use_backing() {
  disk=$1
  [ -b "$disk" ] || [ -e /dev/loop-control ] || modprobe loop
  [ -b "$disk" ] || disk=$(losetup --find --show --direct-io=on "$1")
  ln -s "$disk" $state/disk
  [ -b "$1" ] || touch $state/loop
}

# create PATH SIZE reads the configuration from stdin. A tie-breaker has no PATH.
create() {
  mkdir -m 755 $state
  configure
  if [ -n "$1" ]; then
    if [ ! -b "$1" ]; then
      mkdir -p "${1%/*}"
      (umask 077; set -C; : > "$1")
      fallocate -l $(($2 + $2 / 8192 / 4096 * 4096 + 2097152)) "$1"
      sync "$1" "${1%/*}"
    fi
    use_backing "$1"
    adm create-md $resource </dev/null
  fi
  adm up $resource
}

# format UUID skips the initial sync, because both copies are all zeros.
format() {
  adm new-current-uuid --clear-bitmap $resource/0
  promote
  mkfs.ext4 -q -b 4096 -L $resource -U "$1" -E nodiscard,lazy_journal_init=1 $device
}

# require_ours PATH UUID guards against device names that change at a reboot.
require_ours() {
  wipefs --no-act --noheadings --output UUID "$1" | grep -q "$2" ||
    fail "$1 no longer holds the lab's volume: name devices by their path in /dev/disk/by-id"
}

# restart PATH UUID STALE brings a copy up after a boot. It reads the configuration from stdin.
restart() {
  require_ours "$1" "$2"
  modprobe drbd
  mkdir -m 755 $state
  configure
  use_backing "$1"
  if [ "$3" = true ]; then
    # On a resource that is down, drbdadm marks the metadata. Code 5 means Inconsistent.
    adm apply-al $resource
    adm outdate $resource || [ $? = 5 ]
  fi
  adm up $resource
}

# set_rate MAJOR PEER_ID RATE
set_rate() {
  if [ "$1" -ge 9 ]; then
    drbdsetup peer-device-options $resource "$2" 0 --resync-rate="$3"
  else
    drbdsetup disk-options $device --resync-rate="$3"
  fi
}

# promote never forces. It retries because DRBD 9 refuses until the tie-breaker has
# noticed a failure too, and because a handshake in progress blocks state changes.
promote() {
  tries=0
  until why=$(adm primary $resource 2>&1); do
    tries=$((tries + 1))
    case $(adm dstate $resource) in Inconsistent* | Outdated*) fail "$why" ;; esac
    [ $tries -lt 30 ] || fail "$why"
    sleep 1
  done
}

mount_volume() {
  promote
  mkdir -p $state/mnt
  mountpoint -q $state/mnt || mount -t ext4 -o noatime,noinit_itable $device $state/mnt
  mkdir -p $state/mnt/data
  echo $state/mnt/data
}

# watch prints the status followed by a NUL until its reader goes away.
watch() {
  while :; do
    drbdsetup status $resource
    printf '\0'
    sleep 0.25
  done
}

split_brain() { dmesg | grep "${device#/dev/}.*Split-Brain detected"; }

# down is safe to repeat. The mounts of a sandbox that just ended may hold the device briefly.
down() {
  [ -d $state ] || return 0
  if mountpoint -q $state/mnt; then umount $state/mnt; fi
  tries=0
  while drbdsetup status $resource >/dev/null 2>&1 && ! why=$(drbdsetup down $resource 2>&1); do
    tries=$((tries + 1))
    [ $tries -lt 10 ] || fail "$why"
    sleep 1
  done
  if [ -e $state/loop ]; then losetup --detach "$(readlink $state/disk)"; fi
  rm -f /var/lib/drbd/drbd-minor-943.* /run/drbd/drbd-minor-943.* /run/drbd/drbd-resource-$resource.*
  rm -r --one-file-system $state
}

# destroy PATH SIZE UUID removes the file, or zeroes what the volume could write of the device.
destroy() {
  if [ -b "$1" ] && [ ! -e $state/disk ]; then require_ours "$1" "$3"; fi
  down
  if [ -b "$1" ]; then
    regions "$1" "$2"
    blkdiscard --zeroout --force --length "$2" "$1"
    blkdiscard --zeroout --force --offset $offset "$1"
  elif [ -f "$1" ]; then
    rm "$1"
  fi
}

"$@"
