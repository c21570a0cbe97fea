package clienttransfer

// mountID returns 0. On Windows, os.Lstat does not report a mount point as a directory, so no
// removal descends into another volume.
func mountID(string) uint64 { return 0 }
