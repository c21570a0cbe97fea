package save

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strconv"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/arraymerge"
	"llmos/transport/chunk"
)

// This file merges the files that the tasks of a role write to one output. Each task but the first stores
// its new files as a part. The first task adds the parts to its own files.

// A lostPartError indicates that no node has provided a part. Another attempt can succeed.
type lostPartError struct{ error }

// storePart adds the task's part of a merged output to the store. It returns nil if the task has no new files,
// or if the first task reads the same directory.
func (res *Results) storePart(ctx context.Context, a *pb.Assignment, out *pb.OutputSpec, warn func(string)) (*chunk.Manifest, error) {
	src, err := res.openOutput(a, out)
	if _, isMissing := errors.AsType[missingOutputError](err); isMissing {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer src.close()
	if src.isInHostDir && isClaimedByAttempt(a, src.base, src.Path) {
		return nil, nil
	}
	unchanged, err := res.findUnchangedFiles(ctx, a, out)
	if err != nil || unchanged["."] != "" {
		return nil, err
	}
	src.Omit = map[string]bool{}
	for name := range unchanged {
		src.Omit[path.Join(src.Path, name)] = true
	}
	m, err := res.addOutput(ctx, out, src.Source, warn)
	if err == nil && m.NumFiles() == 0 && !m.IsPacked() {
		res.manager.Store.Unpin(m.Digest())
		return nil, nil
	}
	return m, err
}

// storeMergedOutput adds the task's i-th output to the store, together with its elements of all.
func (res *Results) storeMergedOutput(
	ctx context.Context, a *pb.Assignment, i int, all []*pb.OutputPart, warn func(string),
) (pendingOutput, error) {
	p, err := res.storeOutput(ctx, a, i, warn)
	parts := selectParts(all, p)
	_, isMissing := errors.AsType[missingOutputError](err)
	if len(parts) == 0 || err != nil && !isMissing {
		return p, err
	}
	merge := outputMerge{results: res, own: p.manifest, parts: parts, name: parts[0].GetContent().GetCheckpoint().GetName()}
	var size int64
	if merge.own != nil {
		defer res.manager.Store.Unpin(merge.own.Digest())
		merge.name = merge.own.Name()
		size = merge.own.TotalSize()
	}
	for _, part := range parts {
		size += part.GetContent().GetCheckpoint().GetSizeBytes()
	}
	if !filepath.IsLocal(merge.name) || merge.name != filepath.Base(merge.name) {
		merge.name = "output"
	}
	if merge.unchanged, err = res.findUnchangedFiles(ctx, a, p.spec); err != nil {
		return p, err
	}
	p.manifest, err = res.waitForSpace(ctx, p.spec, warn, func() (*chunk.Manifest, error) {
		return res.manager.Store.AddGenerated(ctx, merge.name, size, func(dest string) error { return merge.write(ctx, dest) })
	})
	return p, err
}

// selectParts returns the distinct parts that can add files to an output.
func selectParts(all []*pb.OutputPart, own pendingOutput) (parts []*pb.OutputPart) {
	seen := map[string]bool{}
	if own.manifest != nil {
		digest := own.manifest.Digest()
		seen[string(digest[:])] = true
	}
	for _, part := range all {
		digest := string(part.GetContent().GetCheckpoint().GetManifestSha256())
		if part.Artifact == own.spec.GetArtifact() && !seen[digest] {
			seen[digest] = true
			parts = append(parts, part)
		}
	}
	return parts
}

// outputMerge builds one merged output.
type outputMerge struct {
	results   *Results
	name      string
	own       *chunk.Manifest // nil if the first task has not created the output
	unchanged fileStamps      // the files of own that the first task has not written
	parts     []*pb.OutputPart
}

// write creates the merged file or directory at dest.
func (m *outputMerge) write(ctx context.Context, dest string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dest), "parts-")
	if err != nil {
		return err
	}
	merged := filepath.Join(tmp, "merged")
	if err := os.Mkdir(merged, 0o700); err != nil {
		return err
	}
	for i, part := range m.parts {
		dir := filepath.Join(tmp, strconv.Itoa(i))
		if err := m.stagePart(ctx, part, dir); err != nil {
			return err
		}
		if err := moveInto(merged, dir, fmt.Sprint("rank ", part.Rank)); err != nil {
			return err
		}
	}
	if m.own != nil {
		dir := filepath.Join(tmp, "own")
		if err := m.stage(ctx, m.own.Digest(), dir); err != nil {
			return err
		}
		if err := m.removeReplacedFiles(dir, merged); err != nil {
			return err
		}
		if err := moveInto(merged, dir, "the first task"); err != nil {
			return err
		}
	}
	return os.Rename(filepath.Join(merged, m.name), dest)
}

func (m *outputMerge) stagePart(ctx context.Context, part *pb.OutputPart, dir string) error {
	digest, err := checkpoint.ParseDigest(part.GetContent().GetCheckpoint().GetManifestSha256())
	if err != nil {
		return err
	}
	name := fmt.Sprintf("(the files of rank %d)", part.Rank)
	err = m.results.manager.ReadStored(ctx, name, part.Content, func(*chunk.Content) error { return m.stage(ctx, digest, dir) })
	if err != nil && !errors.Is(err, checkpoint.ErrNoSpace) {
		return lostPartError{err}
	}
	return err
}

// stage copies content to the entry m.name of the new directory dir.
func (m *outputMerge) stage(ctx context.Context, d chunk.Digest, dir string) error {
	staged, err := m.results.manager.Store.StageFiles(ctx, d, dir, chunk.StageOptions{UID: -1, GID: -1, Access: chunk.ReadWrite})
	if err != nil || filepath.Base(staged) == m.name {
		return err
	}
	return os.Rename(staged, filepath.Join(dir, m.name))
}

// removeReplacedFiles removes the unchanged files from ownDir that another task has written.
func (m *outputMerge) removeReplacedFiles(ownDir, mergedDir string) error {
	own, err := os.OpenRoot(ownDir)
	if err != nil {
		return err
	}
	defer func() { _ = own.Close() }()
	for name, stamp := range m.unchanged {
		name = filepath.Join(m.name, name)
		if _, err := os.Lstat(filepath.Join(mergedDir, name)); err == nil && stamp != dirStamp {
			_ = own.Remove(name) // a file that stays is reported as a conflict
		}
	}
	return nil
}

// moveInto moves the entries of dir into merged. writer names the task that wrote the entries.
func moveInto(merged, dir, writer string) error {
	merger := arraymerge.Merger{Parts: make([]arraymerge.Part, 1)}
	if err := merger.Move(merged, func(int) string { return dir }); err != nil {
		return err
	}
	if conflicts := merger.Conflicts.Describe(); conflicts != "" {
		return fmt.Errorf("%s and another task wrote %s; write each path from one rank, or set the output's field ranks to first or each",
			writer, conflicts)
	}
	return nil
}
