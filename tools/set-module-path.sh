#!/bin/sh
# Changes the module path in the go.mod files, the source and the documents: make module-path MODULE=example.org/pontoon
set -eu
cd "$(dirname "$0")/.."
OLD=$(go list -m)
NEW=${1:?missing module path; run make module-path MODULE=example.org/pontoon}
export OLD NEW

go mod edit -module "$NEW" # fails if the path is invalid
go mod edit -module "$NEW/tools" tools/go.mod
go mod edit -module "$NEW/tests/etcd" -droprequire "$OLD" -dropreplace "$OLD" \
	-require "$NEW@v0.0.0" -replace "$NEW=../.." tests/etcd/go.mod

# "pontoon" is also the name of the binary, of directories and of keys, so only known uses are replaced.
git ls-files -z '*.go' '*.md' | xargs -0 perl -pi -e '
	s{(?<=["` ])\Q$ENV{OLD}\E(?=/(api|client|examples|internal|pontoontest|tests)\b)}{$ENV{NEW}}g;
	s{(\bmodule += "|-require=|-replace=)\Q$ENV{OLD}\E}{$1$ENV{NEW}}g;
'
go mod tidy -C tests/etcd
go tool -modfile=tools/go.mod goimports -format-only -local "$NEW" -w .
echo "The module path is now $NEW. Review the changes with git diff, and commit them."
