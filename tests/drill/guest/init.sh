#!/bin/bash
# shellcheck shell=bash
# Process 1 of the guest. The kernel's command line sets ADDRESS and OUTSIDE. Port 2222 runs the scripts of `Guest.run`.
[ $$ = 1 ] || exit 2
# Go's signals and collections are expensive in an emulator.
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root GOGC=400 GODEBUG=asyncpreemptoff=1
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t tmpfs run /run
mount -t devtmpfs dev /dev
mkdir /dev/pts /dev/shm
mount -t devpts pts /dev/pts
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
ulimit -n 65536
hostname guest
echo "nameserver $OUTSIDE" >/etc/resolv.conf
printf '127.0.0.1 localhost\n%s guest\n' "$ADDRESS" >/etc/hosts
modprobe virtio_net
ip link set lo up
ip address add "$ADDRESS/24" dev eth0
ip link set eth0 up
socat -t 3600 "TCP-LISTEN:2222,bind=$ADDRESS,reuseaddr,fork" EXEC:bash,stderr &
wait
