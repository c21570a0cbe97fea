package ondemand

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"

	"llmos/agent/exec"
	"llmos/proto/util/atomicfile"
	"llmos/transport/chunk"
)

// Entries of a task's state directory, which only the agent can enter.
const (
	specName    = "spec"
	fuseName    = "fuse"        // mount point of the FUSE file system
	lockName    = "server.lock" // locked while the server runs
	socketName  = "agent.sock"
	failureName = "failure.json"
	localName   = "local" // the paths that Localize has handled
	workSuffix  = ".work" // an overlay's work directory
)

// Spec describes the on-demand files of one task.
type Spec struct {
	UID, GID int // the owner of the files
	Files    []File
	Layers   []Layer
}

// File is a regular file whose data is in a part of a checkpoint.
type File struct {
	Path     string // slash-separated; relative to the checkpoint directory
	Mode     fs.FileMode
	Size     int64
	Modified int64 // Unix nanoseconds
	Part     chunk.Digest
	Stored   string // path in the manifest of Part
}

// Layer is a directory in which the files appear.
type Layer struct {
	Name   string // an existing subdirectory of the task directory
	Prefix string // the files appear below this path in the directory
}

// Failure is the reason why a task could not read an on-demand file.
type Failure struct {
	Reason     string `json:"reason"`
	ServerDied bool   `json:"server_died,omitempty"` // no read is known to have failed
	// NoIntactCopy is true if this node and all SourceIDs have a corrupt copy or none.
	NoIntactCopy bool     `json:"no_intact_copy,omitempty"`
	SourceIDs    []string `json:"source_ids,omitempty"`
}

// Mount is the on-demand mount of the task in a directory. The mount need not exist.
type Mount struct{ TaskDir string }

func (m Mount) path(name string) string { return filepath.Join(exec.RestoreDir(m.TaskDir), name) }

// Load returns the spec of the mount. The error wraps fs.ErrNotExist if the task has no mount.
func (m Mount) Load() (*Spec, error) {
	data, err := os.ReadFile(m.path(specName))
	if err != nil {
		return nil, err
	}
	spec := &Spec{}
	return spec, gob.NewDecoder(bytes.NewReader(data)).Decode(spec)
}

// saveSpec uses gob, because file names need not be valid UTF-8.
func (m Mount) saveSpec(spec *Spec) error {
	var data bytes.Buffer
	if err := gob.NewEncoder(&data).Encode(spec); err != nil {
		return err
	}
	return atomicfile.Write(m.path(specName), data.Bytes(), 0o600)
}

// RecordFailure records f, unless an earlier failure is recorded.
func (m Mount) RecordFailure(f Failure) error {
	if m.Failure() != nil {
		return nil
	}
	data, err := json.Marshal(f)
	if err != nil {
		return err
	}
	return atomicfile.Write(m.path(failureName), data, 0o600)
}

// Failure returns the recorded failure, or nil.
func (m Mount) Failure() *Failure {
	data, err := os.ReadFile(m.path(failureName))
	f := &Failure{}
	if err != nil || json.Unmarshal(data, f) != nil {
		return nil
	}
	return f
}
