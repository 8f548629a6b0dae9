#!/bin/sh
# Stops the service before the binary is removed, but not during an upgrade. The first argument is "remove" or a number
# of remaining versions: dpkg passes the former, and rpm the latter.
set -e
case $1 in
remove | 0) ;;
*) exit 0 ;;
esac
[ -d /run/systemd/system ] || exit 0
systemctl stop pontoon
systemctl disable pontoon || true # fails if the unit is masked
