package cgroup

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"llmos/proto/util/ctxtime"
)

const freezePollInterval = 200 * time.Microsecond

// CanFreeze reports whether the group has the freezer of cgroup v2 (Linux 5.2). The freezer of v1 does not
// count, because a thread of the shim can be a member of that cgroup.
func (g *Group) CanFreeze() bool { return g.Dir != "" && fileExists(g.Dir, "cgroup.freeze") }

// Freeze stops all processes of the group, and waits until none is inside a system call that can change a file.
func (g *Group) Freeze(ctx context.Context) (thaw func() error, err error) {
	thaw = func() error { return writeControlFile(g.Dir, "cgroup.freeze", "0") }
	err = writeControlFile(g.Dir, "cgroup.freeze", "1")
	for err == nil {
		var events []byte
		if events, err = os.ReadFile(filepath.Join(g.Dir, "cgroup.events")); err != nil {
			break
		}
		if bytes.Contains(events, []byte("frozen 1")) {
			return thaw, nil
		}
		err = ctxtime.Sleep(ctx, freezePollInterval)
	}
	return nil, errors.Join(err, thaw())
}
