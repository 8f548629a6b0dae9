#!/bin/bash
# Runs systemd as process 1, with the current directory as its root. The caller provides new namespaces and a control
# group. The root shares only /usr with the host, read-only, and systemd knows only the units in etc/systemd/system.
set -eu
[ $$ = 1 ]
ip link set lo up
mount --bind . .
cd "$PWD"

mkdir -p usr proc sys dev run tmp old mnt var/{tmp,lib/pontoon,log}
find . -type d -exec chmod 755 {} + # regardless of the umask
for dir in bin sbin lib lib64; do ln -s "usr/$dir" "$dir"; done
mount --bind -o ro /usr usr
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty} dev
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 tmpfs var/lib/pontoon # the data disk
mount -t tmpfs -o mode=700,uid=900 tmpfs mnt # a second disk

pivot_root . old
umount -l /old
mount --make-rshared /
exec setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio \
	env -i container=other SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none \
	/usr/lib/systemd/systemd --unit=multi-user.target
