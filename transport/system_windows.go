package transport

import "errors"

// SyncDir does nothing, because Windows cannot flush a directory. NTFS journals directory changes.
func SyncDir(string) error { return nil }

func setMaxSegment(uintptr, int) error { return errors.ErrUnsupported }
