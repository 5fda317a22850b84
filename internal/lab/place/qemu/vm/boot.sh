# Runs as PID 1 in the initrd. The kernel command line sets the lab_* variables.
# shellcheck shell=sh disable=SC2154
set -e
mount -t ext4 -o noatime /dev/vda /root
mount -t ext4 -o noatime,noinit_itable /dev/vdc /root/data
hostname "$lab_name"

# Peers share a subnet, but every packet goes through the router, which never needs ARP.
ip link set lo up
ip addr add "$lab_addr/24" dev eth0
ip link set eth0 up
ip route add "$lab_router" dev eth0
ip route add "${lab_addr%.*}.0/25" via "$lab_router"
arp -s "$lab_router" "$lab_router_mac"

if [ ! -e /root/etc/inittab ]; then
  echo "$lab_name" > /root/etc/hostname
  printf '127.0.0.1 localhost\n%s %s\n' "$lab_addr" "$lab_name" > /root/etc/hosts
  cat > /root/etc/ssh/sshd_config.d/lab.conf <<END
HostKey /opt/lab/host_key
AuthorizedKeysFile /opt/lab/user_key.pub
PasswordAuthentication no
UsePAM no
LogLevel ERROR
END
  echo '::respawn:/usr/sbin/sshd -D -e' > /root/etc/inittab
  ln -s /bin/busybox /root/opt/init
  sync
fi
mount --move /lab /root/opt/lab
mount --move /dev /root/dev

init=/lib/systemd/systemd
if [ "$lab_systemd" != true ]; then
  init=/opt/init
  cd /root
  mkdir dev/pts dev/shm
  ln -s /proc/self/fd dev/fd
  ln -s fd/0 dev/stdin
  ln -s fd/1 dev/stdout
  ln -s fd/2 dev/stderr
  mount -t proc proc proc
  mount -t sysfs sys sys
  mount -t cgroup2 cgroup sys/fs/cgroup
  mount -t devpts pts dev/pts
  mount -t tmpfs shm dev/shm
  mount -t tmpfs tmp tmp
  mount -t tmpfs -o mode=755 run run
  mkdir -p run/sshd run/lock
  cd /
fi
exec switch_root /root "$init"
