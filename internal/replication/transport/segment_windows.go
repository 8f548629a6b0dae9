package transport

import "errors"

func limitSegments(uintptr) error { return errors.ErrUnsupported }
