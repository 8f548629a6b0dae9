#!/bin/sh
# Builds the last commit with GoReleaser, and writes the release artifacts to dist/. Run it with make release.
set -eu
cd "$(dirname "$0")/.."

fail() {
	echo "$1" >&2
	exit 1
}

# build DIR FLAG... builds in a new clone, so that ignored files cannot affect the result. With --snapshot, GoReleaser
# needs no tag and publishes nothing.
build() (
	git clone --quiet . "$1"
	cd "$1"
	shift
	goreleaser release --snapshot --timeout 2h "$@"
)

[ -n "${MAINTAINER-}" ] || fail "the packages need a maintainer; set MAINTAINER in the Makefile to NAME <ADDRESS>"
command -v goreleaser >/dev/null || fail "goreleaser is not installed; see CONTRIBUTING.md"
[ -z "$(git status --porcelain)" ] || fail "there are uncommitted changes; commit or stash them"

skip=sign
if [ -n "${COSIGN_KEY-}" ]; then
	command -v cosign >/dev/null || fail "COSIGN_KEY is set, but cosign is not installed"
	[ ! -f "$COSIGN_KEY" ] || COSIGN_KEY=$(realpath "$COSIGN_KEY")
	skip=
fi

rm -rf dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
build "$work/first" --skip="$skip"
build "$work/second" --skip=sign
built=$work/first/dist
diff "$built/SHA256SUMS" "$work/second/dist/SHA256SUMS" || fail "two builds of the same commit differ"

mkdir dist
cp "$built"/*.tar.gz "$built"/*.zip "$built"/*.deb "$built"/*.rpm "$built"/SHA256SUMS* dist
large=$(find dist -size +16000000c)
[ -z "$large" ] || fail "these files exceed 16 MB: $large"
