package save

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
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
	if src.isInHostDir && isClaimedByAttempt(a, src.base, src.path) {
		return nil, nil
	}
	unchanged, err := res.findUnchangedFiles(ctx, a, out)
	if err != nil || unchanged["."] != "" {
		return nil, err
	}
	src.omit = map[string]bool{}
	for name := range unchanged {
		src.omit[path.Join(src.path, name)] = true
	}
	m, err := res.addOutput(ctx, out, src, warn)
	if err != nil {
		return nil, err
	}
	files, _ := dirtree.Measure(m)
	isEmpty := files == 0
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
		write := func(dest string) error { return merge.write(ctx, dest) }
		return dirtree.SaveGenerated(ctx, res.manager.Store.Store, merge.name, size, write)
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

	opened   []*chunk.Content
	variants []string // the paths that have a rank suffix
}

// write creates the merged file or directory at dest. The parts are in the order of their ranks.
func (m *outputMerge) write(ctx context.Context, dest string) error {
	defer m.close()
	m.variants = nil
	merged := dirtree.NewMerger("")
	isUnchanged := func(e *dirtree.Entry) bool {
		return m.unchanged[path.Join(".", strings.TrimPrefix(e.Path, m.name))] != "" && !e.Mode.IsDir()
	}
	own := dirtree.EmptyDir("")
	if m.own != nil {
		var err error
		if own, err = m.read(m.own.Digest()); err != nil {
			return err
		}
	}
	if _, err := merged.Add(".", own.Select(func(e *dirtree.Entry) bool { return !isUnchanged(e) }), nil); err != nil {
		return err
	}
	for _, part := range m.parts {
		tree, err := m.readPart(ctx, part)
		if err == nil {
			_, err = merged.Add(".", tree, func(e *dirtree.Entry) string { return m.addVariant(merged, e.Path, part.Rank) })
		}
		if err != nil {
			return err
		}
	}
	if _, err := merged.Add(".", own, nil); err != nil { // a part replaces a file that the first task has not written
		return err
	}
	isBeside := func(variant string) bool { return !strings.Contains(variant, "/") }
	if slices.ContainsFunc(m.variants, isBeside) { // the output is a file, and has variants
		return merged.Extract(ctx, dest, dirtree.ExtractOptions{})
	}
	return merged.Sub(m.name).Extract(ctx, dest, dirtree.ExtractOptions{})
}

func (m *outputMerge) close() {
	for _, c := range m.opened {
		_ = c.Close() // nothing was written
	}
	m.opened = nil
}

func (m *outputMerge) readPart(ctx context.Context, part *pb.OutputPart) (tree *dirtree.Tree, err error) {
	name := fmt.Sprintf("(the files of rank %d)", part.Rank)
	err = m.results.manager.ReadStored(ctx, name, part.Content, func(c *chunk.Content) error {
		// ReadStored can replace a damaged copy only now.
		if err := m.results.manager.Store.Verify(ctx, c.Manifest().Digest()); err != nil {
			return err
		}
		tree, err = m.read(c.Manifest().Digest())
		return err
	})
	if err != nil && !errors.Is(err, checkpoint.ErrNoSpace) {
		return nil, lostPartError{err}
	}
	return tree, err
}

// read returns a directory that has the content under the output's name.
func (m *outputMerge) read(d chunk.Digest) (*dirtree.Tree, error) {
	c, err := m.results.manager.Store.Open(d)
	if err != nil {
		return nil, err
	}
	m.opened = append(m.opened, c)
	tree, err := dirtree.Read(c)
	if err != nil {
		return nil, err
	}
	dir := dirtree.NewMerger("")
	for _, e := range tree.Entries {
		e.Path = path.Join(m.name, e.Path)
		dir.Put(e)
	}
	return &dir.Tree, nil
}

// addVariant returns a path next to the lower rank's entry of the same name. The suffix follows
// the extension, so that a pattern such as *.safetensors matches only one copy of a file.
func (m *outputMerge) addVariant(merged *dirtree.Merger, name string, rank int32) string {
	for merged.Find(name) != nil {
		name += fmt.Sprint(".rank-", rank)
	}
	m.variants = append(m.variants, name)
	return name
}

// describeVariants returns a notice about the variants, or "" if the output has none.
func (m *outputMerge) describeVariants() string {
	if len(m.variants) == 0 {
		return ""
	}
	return fmt.Sprintf("several ranks wrote one path with different content, so the output has %s with a rank suffix, such as %q",
		humanize.Plural(len(m.variants), "path"), m.variants[0])
}
