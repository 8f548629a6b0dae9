//go:build !linux

package storage

import "os"

// EvictPageCache does nothing, because there is no portable call for it.
func EvictPageCache(*os.File) error { return nil }

// dataEnd returns unknownEnd, because there is no portable call that finds the holes in a file.
func dataEnd(*os.File) int64 { return unknownEnd }

// isMountPoint reports whether a file system is mounted on dir, which is in the data directory.
func (s *Store) isMountPoint(dir string) bool { return !s.Contains(dir) }
