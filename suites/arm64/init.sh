#!/bin/busybox sh
# The guest's first process: sets up the system, and then runs each line from the serial port.
/bin/busybox --install -s /bin
export HOME=/home PATH=/usr/bin:/bin
set -e

mkdir -p /proc /sys /dev /home /run /tmp /var/tmp
mount -t proc none /proc
mount -t sysfs none /sys
mount -t cgroup2 none /sys/fs/cgroup
mount -t devtmpfs none /dev
mkdir -p /dev/shm /dev/pts
for folder in /dev/shm /run /tmp; do
  mount -t tmpfs none "$folder"
done

for module in /modules/*; do
  insmod "$module"
done
mount -t ext4 /dev/vda /home
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0

cd /tmp
stty -echo
set +e

echo '<exit 0>'
while read -r line; do
  eval "$line" < /dev/null
  echo "<exit $?>"
done
