package project

import "io/fs"

// inodeOf returns 0, because a Windows path never names a directory of a node.
func inodeOf(fs.FileInfo) uint64 { return 0 }
