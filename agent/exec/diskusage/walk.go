package diskusage

import (
	"io/fs"

	"llmos/agent/taskfs"
)

// WalkTaskDir walks a directory that the agent has created for a task, and that the task cannot
// replace. It omits other file systems.
//
// The walk has the agent's rights, because a task could otherwise evade its limit with chmod. If
// a user other than root owns dir, the walk enters only the directories that this user owns or may
// list.
func WalkTaskDir(dir string, visit func(*taskfs.Entry) error) error {
	return walkAsOwner(dir, 0, visit)
}

// walkAsOwner implements WalkTaskDir. If root owns dir, the directories at ownerDepth determine the
// user.
func walkAsOwner(dir string, ownerDepth int, visit func(*taskfs.Entry) error) error {
	top, err := taskfs.NewAccess(nil, nil, []string{dir}).OpenBeneath(dir, ".")
	if err != nil {
		return nil // a missing directory uses no space
	}
	defer top.Close()
	var device uint64
	var topUID, uid, gid uint32
	return top.Walk(func(e *taskfs.Entry) error {
		st := &e.Stat
		if e.Depth == 0 {
			device, topUID = st.Dev, st.Uid
		}
		if e.Depth == 0 || e.Depth == ownerDepth && topUID == 0 {
			uid, gid = st.Uid, st.Gid
		}
		if e.IsDir() && st.Dev != device {
			return fs.SkipDir
		}
		if err := visit(e); err != nil {
			return err
		}
		if uid == 0 || st.Uid == uid || st.Gid == gid && st.Mode&0o050 == 0o050 || st.Mode&0o005 == 0o005 {
			return nil
		}
		return fs.SkipDir
	})
}
