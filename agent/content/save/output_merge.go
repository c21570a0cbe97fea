package save

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/arraymerge"
	"llmos/transport/chunk"
)

// This file merges the files that the tasks of a role write to one output. Each task but the first stores
// its new files as a part. The first task adds the parts to its own files. If several ranks wrote one path, the
// lowest rank's file keeps the path, and each different file is a variant with a rank suffix.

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
	if err != nil {
		return nil, err
	}
	isEmpty := m.NumFiles() == 0 && !m.IsPacked()
	if !isEmpty && !src.isInHostDir {
		id := a.GetTask().GetId()
		err = exec.MarkOutputParts(res.manager.Site().TaskDir(id), id)
	}
	if isEmpty || err != nil {
		res.manager.Store.Unpin(m.Digest())
		return nil, err
	}
	return m, nil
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
	p.notice = merge.describeVariants()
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

	replaced map[string]bool // the unchanged files that a part has replaced
	variants []string        // the paths that have a rank suffix
}

// write creates the merged file or directory at dest. The parts are in the order of their ranks.
func (m *outputMerge) write(ctx context.Context, dest string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dest), "parts-")
	if err != nil {
		return err
	}
	merged := filepath.Join(tmp, "merged")
	if m.own != nil {
		err = m.stage(ctx, m.own.Digest(), merged)
	} else {
		err = os.Mkdir(merged, 0o700)
	}
	if err != nil {
		return err
	}
	m.replaced = map[string]bool{}
	m.variants = nil
	for _, part := range m.parts {
		dir := filepath.Join(tmp, "part")
		if err := m.stagePart(ctx, part, dir); err != nil {
			return err
		}
		if err := m.removeReplacedFiles(merged, dir); err != nil {
			return err
		}
		if err := arraymerge.Add(dir, merged, func(name string) error { return m.addVariant(dir, merged, name, part.Rank) }); err != nil {
			return err
		}
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	if entries, _ := os.ReadDir(merged); len(entries) > 1 { // the output is a file, and has variants
		return os.Rename(merged, dest)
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

// removeReplacedFiles removes the first task's unchanged files from mergedDir if partDir has the same paths.
func (m *outputMerge) removeReplacedFiles(mergedDir, partDir string) error {
	if len(m.unchanged) == 0 {
		return nil
	}
	merged, err := os.OpenRoot(mergedDir)
	if err != nil {
		return err
	}
	defer func() { _ = merged.Close() }()
	top := filepath.Join(partDir, m.name)
	return filepath.WalkDir(top, func(file string, _ fs.DirEntry, err error) error {
		name := path.Join(".", strings.TrimPrefix(file, top))
		if stamp := m.unchanged[name]; stamp != "" && stamp != dirStamp && !m.replaced[name] {
			m.replaced[name] = true
			_ = merged.Remove(path.Join(m.name, name)) // if the file stays, the part's file becomes a variant
		}
		return err
	})
}

// addVariant moves an entry of a rank's part next to the lower rank's entry of the same name. The suffix follows
// the extension, so that a pattern such as *.safetensors matches only one copy of a file.
func (m *outputMerge) addVariant(partDir, mergedDir, name string, rank int32) error {
	variant := name
	for {
		if _, err := os.Lstat(filepath.Join(mergedDir, variant)); err != nil {
			break
		}
		variant += fmt.Sprint(".rank-", rank)
	}
	m.variants = append(m.variants, variant)
	return os.Rename(filepath.Join(partDir, name), filepath.Join(mergedDir, variant))
}

// describeVariants returns a notice about the variants, or "" if the output has none.
func (m *outputMerge) describeVariants() string {
	if len(m.variants) == 0 {
		return ""
	}
	return fmt.Sprintf("several ranks wrote one path with different content, so the output has %s with a rank suffix, such as %q",
		humanize.Plural(len(m.variants), "path"), m.variants[0])
}
