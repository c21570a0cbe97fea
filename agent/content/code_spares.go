package content

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"llmos/agent/checkpoint"
	"llmos/agent/codecopy"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file gives a task the unchanged code files of a finished task. The spares that hold those files
// are stored and evicted like the copies of environments. See "Uploaded code" in DESIGN.md.

const (
	sparePrefix          = "code-"
	minRecycledCodeBytes = 1 << 20 // smaller code is always copied
)

// claimCodeSpare returns the spare for an input of a task, or "" if the input is not recycled.
func (mgr *Manager) claimCodeSpare(a *pb.Assignment, in *pb.AssignedInput, uid, gid int) string {
	size := in.GetContent().GetCheckpoint().GetSizeBytes()
	if in.GetUse() != pb.InputUse_INPUT_USE_CODE || in.GetParts() > 1 || size < minRecycledCodeBytes {
		return ""
	}
	taskDir := mgr.site.TaskDir(a.GetTask().GetId())
	if !chunk.HasReliableChangeTimes(taskDir) {
		return ""
	}
	artifact, _, _ := strings.Cut(in.GetName(), "@")
	scope := fmt.Sprintf("%q %q %d.%d", ownerScope(a), artifact, uid, gid)
	spare, err := mgr.environments.claimSpare(scope, codecopy.SpareLink(taskDir))
	if err != nil {
		mgr.log.Debug("failed to claim a spare for the code of a task", "task", a.GetTask().GetId(), "error", err)
		return ""
	}
	return spare
}

// claimSpare returns an unused spare of a scope, or else a new one. It creates link, and the spare
// belongs to the caller until link is deleted.
func (c *environmentCopies) claimSpare(scope, link string) (string, error) {
	prefix := fmt.Sprintf("%s%x-", c.ownSparePrefix, sha256.Sum256([]byte(scope)))
	spare := filepath.Join(c.dir, prefix+rand.Text())
	c.mu.Lock()
	defer c.mu.Unlock()
	entries, _ := os.ReadDir(c.dir) // the directory exists only after the first use
	for _, e := range entries {
		dir := filepath.Join(c.dir, e.Name())
		if strings.HasPrefix(e.Name(), prefix) && !hasCopyUsers(dir) && c.isUsable(dir) {
			spare = dir
			break
		}
	}
	if err := os.Symlink(spare, link); err != nil {
		return "", err
	}
	return spare, addCopyUser(spare, link)
}

// stageWithSpare is like Store.StageFiles, and takes the unchanged files from a spare unless spare is empty.
func (mgr *Manager) stageWithSpare(ctx context.Context, d checkpoint.Digest, dst string, o chunk.StageOptions, spare string) (string, error) {
	if spare == "" {
		return mgr.Store.StageFiles(ctx, d, dst, o)
	}
	m, err := mgr.Store.Manifest(d)
	if err != nil || !m.HasChunkHashes() || !m.Entries[0].Dir {
		return mgr.Store.StageFiles(ctx, d, dst, o)
	}
	o.Recycling = codecopy.OfferSpare(spare)
	staged, stageErr := mgr.Store.StageFiles(ctx, d, dst, o)
	if err := codecopy.ClearSpare(spare); err != nil {
		return "", err
	}
	if stageErr != nil {
		return "", stageErr
	}
	if err := writeCopyRecord(spare, copyRecord{Digest: d, Bytes: m.TotalSize()}); err != nil {
		return "", err
	}
	return staged, codecopy.RecordStaged(spare, staged, o.Recycling.Staged)
}
