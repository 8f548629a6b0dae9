#!/bin/sh
# Build ./pontoon and run it. The Procfile starts every member with this script.
#
# All members start at the same time. With `go run .`, each of them would compile everything if the build cache is empty.
# So they take turns: the first one compiles, and the others use the result. exec replaces the shell, so that signals
# reach the server, and its exit code is returned.
#
# The lock is a symbolic link whose target is the process ID of the owner. Creating a link is atomic on every Unix, and
# flock(1) is not available everywhere. The lock only saves work, so it is ignored if its owner is dead, and after five
# minutes.
set -eu
cd "$(dirname "$0")/.."
lock=.build.lock
turns=1500 # of 0.2 s each

until ln -s $$ $lock 2>/dev/null || [ $turns -eq 0 ]; do
	holder=$(readlink $lock || true) # empty if the lock was just released
	[ -n "$holder" ] && ! kill -0 "$holder" 2>/dev/null && rm -f $lock
	turns=$((turns - 1))
	sleep 0.2
done
trap 'rm -f $lock' EXIT
trap 'exit 1' HUP INT TERM

[ -x pontoon ] || echo 'building pontoon: the first build can take a few minutes'
go build -o pontoon .
rm -f $lock
export PONTOON_LOG_FORMAT="${PONTOON_LOG_FORMAT:-console}" # people read the output of goreman
exec ./pontoon "$@"
