package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// maxLinks is the length of the longest chain of symbolic links, as in Linux.
const maxLinks = 40

// FollowLinks returns the file that a write to name would change: name itself, or the target of the symbolic links
// there. That file need not exist. Use FollowLinks only for names that the user has chosen.
func FollowLinks(name string) (string, error) {
	for range maxLinks {
		info, err := os.Lstat(name)
		if errors.Is(err, fs.ErrNotExist) {
			return name, nil
		}
		if err != nil {
			return "", err
		}
		if info.Mode().Type() != fs.ModeSymlink {
			return name, nil
		}
		if err := checkLinkOwner(dirOf(name), info); err != nil {
			return "", err
		}
		target, err := os.Readlink(name)
		if err != nil {
			return "", err
		}
		if !filepath.IsAbs(target) {
			target = dirOf(name) + target
		}
		name = target
	}
	return "", fmt.Errorf("%s: too many levels of symbolic links", name)
}
