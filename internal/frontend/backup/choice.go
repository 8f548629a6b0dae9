package backup

// This file has the rule by which a restore chooses among the backups in a directory, unless it is given a time.
//
//   - A cluster that has written the backups itself is not lost, so it is restored because of a mistake. An extra backup
//     follows each change, including that mistake. The restore therefore takes the newest regular backup.
//   - The backups of another cluster are all that is left of it, so the restore takes the newest of all. If that one has
//     far fewer keys than the newest regular one, either may be right, and the operator must choose.

import (
	"fmt"
	"slices"
	"time"

	"pontoon/api"
)

// restoresIntoWriter reports whether the cluster that is being restored has written these backups.
func (o Opener) restoresIntoWriter(files []file) (bool, error) {
	if o.RestoresInto == nil {
		return false, nil
	}
	return o.RestoresInto(files[0].cluster)
}

// checkKeyCount returns an error with both choices if a restore would take an extra backup that has fewer than half of
// the keys of the regular backup before it. chosen is one of the files.
func (o Opener) checkKeyCount(files []file, chosen api.Backup) error {
	if o.RestoresInto == nil || !o.To.IsZero() || !IsExtra(chosen.Name) {
		return nil
	}
	i := slices.IndexFunc(files, func(f file) bool { return f.Name == chosen.Name })
	earlier := filter(files[:i], file.isRegular)
	if len(earlier) == 0 {
		return nil
	}
	regular := earlier[len(earlier)-1]
	if 2*chosen.Keys >= regular.Keys {
		return nil
	}
	return fmt.Errorf("nothing was changed: the newest backup has far fewer keys (%d) than the newest regular one (%d)\n"+
		"if the keys were deleted by mistake, repeat the command with --to %s, which uses %s\n"+
		"if they were deleted on purpose, repeat it with --to %s, which uses %s",
		chosen.Keys, regular.Keys,
		regular.Time.UTC().Format(time.RFC3339), regular.Name,
		chosen.Time.UTC().Format(time.RFC3339), chosen.Name)
}
