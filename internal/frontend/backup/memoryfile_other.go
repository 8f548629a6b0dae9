//go:build !linux

package backup

import "errors"

func memoryFile([]byte) (name string, release func(), err error) {
	return "", nil, errors.ErrUnsupported
}
