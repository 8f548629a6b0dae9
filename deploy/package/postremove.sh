#!/bin/sh
# Only "apt purge" deletes the data of this member, and the backups in its data directory. It keeps other backups, the
# cluster's secret and the user pontoon.
set -e
if [ "$1" = purge ] && [ -d /var/lib/pontoon ]; then
	echo 'Deleting the data of this member in /var/lib/pontoon'
	rm -rf /var/lib/pontoon || true # the directory remains if it is a mount point
	rmdir --ignore-fail-on-non-empty /var/backups/pontoon || true
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
