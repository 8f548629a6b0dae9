#!/bin/sh
# Runs after an installation or an upgrade. It neither starts nor restarts the service: a member with the wrong flags
# would create a cluster of its own, and members must be restarted one after the other.
set -e
getent passwd pontoon >/dev/null ||
	useradd --system --user-group --no-create-home --home-dir /var/lib/pontoon --shell /usr/sbin/nologin pontoon
for dir in /var/lib/pontoon /var/backups/pontoon; do
	[ -d "$dir" ] || install -d -o pontoon -g pontoon -m 0700 "$dir"
done
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload || true
# "systemctl is-active" would miss a member that is waiting for a majority.
if systemctl show --property MainPID pontoon | grep -q '=[1-9]'; then
	echo 'pontoon still runs the previous version. Restart one member at a time: systemctl restart pontoon'
else
	echo 'To start pontoon, set its flags in /etc/pontoon/env, then: systemctl enable --now --no-block pontoon'
fi
