package history

import (
	"strconv"
	"strings"
)

// An undo, a restore or an import creates a revision for each key, in one or more commands. These revisions form a
// series, which people see as one change. The history stores the series as a suffix of the author, so it takes no space
// in events and needs no field in snapshots. The suffix is part of the format.
const seriesSeparator = "\x00" // no name contains this byte

// InSeries returns the author to record for the revisions of a series.
func InSeries(name string, series uint64) string {
	return name + seriesSeparator + strconv.FormatUint(series, 36)
}

// splitAuthor returns the name in a recorded author, and a string that identifies its series or is empty.
func splitAuthor(author string) (name, series string) {
	if author == AuthorExpiry {
		return author, ""
	}
	name, series, _ = strings.Cut(author, seriesSeparator)
	return name, series
}
