package content

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"llmos/agent/codecopy"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// This file gives a task the unchanged code files of a finished task. The directories of recycled
// code are stored and evicted like the copies of environments. See "Uploaded code" in DESIGN.md.

const (
	recycledPrefix       = "code-"
	minRecycledCodeBytes = 1 << 20 // smaller code is always copied
)

// claimRecycledCode returns the directory of recycled code for an input of a task, or "" if the
// input is not recycled.
func (mgr *Manager) claimRecycledCode(a *pb.Assignment, in *pb.AssignedInput, uid, gid int) string {
	size := in.GetContent().GetCheckpoint().GetSizeBytes()
	if in.GetUse() != pb.InputUse_INPUT_USE_CODE || in.GetParts() > 1 || size < minRecycledCodeBytes {
		return ""
	}
	taskDir := mgr.site.TaskDir(a.GetTask().GetId())
	if !dirtree.HasReliableChangeTimes(taskDir) {
		return ""
	}
	artifact, _, _ := strings.Cut(in.GetName(), "@")
	scope := fmt.Sprintf("%q %q %d.%d", ownerScope(a), artifact, uid, gid)
	recycled, err := mgr.copies.claimRecycledDir(scope, codecopy.RecycledCodeLink(taskDir))
	if err != nil {
		mgr.log.Debug("failed to claim recycled code for a task", "task", a.GetTask().GetId(), "error", err)
		return ""
	}
	return recycled
}

// claimRecycledDir returns an unused directory of recycled code in a scope, or else a new one. It
// creates link, and the directory belongs to the caller until link is deleted.
func (c *extractedCopies) claimRecycledDir(scope, link string) (string, error) {
	prefix := fmt.Sprintf("%s%x-", c.ownRecycledPrefix, sha256.Sum256([]byte(scope)))
	recycled := filepath.Join(c.dir, prefix+rand.Text())
	c.mu.Lock()
	defer c.mu.Unlock()
	entries, _ := os.ReadDir(c.dir) // the directory exists only after the first use
	for _, e := range entries {
		dir := filepath.Join(c.dir, e.Name())
		if strings.HasPrefix(e.Name(), prefix) && !hasCopyUsers(dir) && c.isUsable(dir) {
			recycled = dir
			break
		}
	}
	if err := os.Symlink(recycled, link); err != nil {
		return "", err
	}
	return recycled, addCopyUser(recycled, link)
}

// takeRecycledCode moves the recycled files to dest, where a task gets the code of tree.
func takeRecycledCode(recycled, dest string, tree *dirtree.Tree, o *dirtree.ExtractOptions) error {
	m := tree.Entries[0].Content.Manifest()
	if !tree.IsDir() || !m.HasChunkHashes() {
		return nil
	}
	isCurrent, err := codecopy.TakeRecycledCode(recycled, dest, tree)
	if err != nil {
		return err
	}
	o.Update = true
	o.Delete = true
	o.IsCurrent = func(e *dirtree.Entry, _ *dirtree.Reader) bool { return isCurrent(e) }
	return writeCopyRecord(recycled, copyRecord{Sources: []*copySource{{Digest: m.Digest()}}, Bytes: m.TotalSize()})
}
