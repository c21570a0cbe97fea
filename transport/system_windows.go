package transport

import "errors"

func setMaxSegment(uintptr, int) error { return errors.ErrUnsupported }
