package clibase

import "os"

// isReaderGone returns false. Windows reports a closed pipe only at the next write.
func isReaderGone(*os.File) bool { return false }
