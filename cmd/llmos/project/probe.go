package project

import (
	"crypto/rand"
	"encoding/hex"
	"os"
	"path/filepath"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// NewProbe returns a probe with which a node can recognize dir. It creates an empty file with a random
// name in dir, because a copy of a directory can have the same path, files and times. The caller
// must call remove.
func NewProbe(dir string) (probe *pb.DirectoryProbe, remove func()) {
	var random [taskconventions.ProbeTokenBytes]byte
	_, _ = rand.Read(random[:]) // never fails
	probe = &pb.DirectoryProbe{Path: dir, Token: hex.EncodeToString(random[:])}
	file := filepath.Join(dir, taskconventions.ProbeFilePrefix+probe.Token)
	if f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644); err == nil {
		f.Close()
		return probe, func() { _ = os.Remove(file) } // snapshots omit a file that is left behind
	}
	probe.Token = ""
	if info, err := os.Stat(dir); err == nil {
		probe.Inode, probe.ModifiedNs = inodeOf(info), info.ModTime().UnixNano()
	}
	return probe, func() {}
}
