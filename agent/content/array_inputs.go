package content

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/arraymerge"
	"llmos/transport/chunk"
)

// This file stages an input that is the output of a whole array. The node fetches each index's version from
// the nodes that store it, and only the files that the task gets.

const (
	maxConcurrentArrayParts = 16
	// maxManifestsPerGang limits the manifests that the tasks of a role fetch to divide an input. Above the
	// limit, only the first task fetches more than the manifests of its own shard.
	maxManifestsPerGang = 1 << 14

	byIndexHint = "to get a directory for each index, set layout: by-index in the input"
)

// arrayInput is an input with a layout that is being staged.
type arrayInput struct {
	mgr    *Manager
	input  *pb.AssignedInput
	output *pb.ArrayOutput
	parts  []*pb.ArrayOutputPart // those from which the task can get files
	merger arraymerge.Merger
}

func isArrayInput(in *pb.AssignedInput) bool {
	return in.GetLayout() != pb.InputLayout_INPUT_LAYOUT_UNSPECIFIED
}

// findArrayOutput returns the parts of an input, or nil.
func findArrayOutput(a *pb.Assignment, in *pb.AssignedInput) *pb.ArrayOutput {
	at := slices.IndexFunc(a.GetArrayOutputs(), func(o *pb.ArrayOutput) bool { return o.Name == in.GetName() })
	if at < 0 || !isArrayInput(in) {
		return nil
	}
	return a.ArrayOutputs[at]
}

// inputBytes returns the size of an input, with all its shards.
func inputBytes(a *pb.Assignment, in *pb.AssignedInput) (n int64) {
	for _, part := range findArrayOutput(a, in).GetParts() {
		n += part.SizeBytes
	}
	return max(n, in.GetContent().GetCheckpoint().GetSizeBytes())
}

// stageArrayInput stages an input with a layout.
func (mgr *Manager) stageArrayInput(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput, s inputStaging) error {
	output := findArrayOutput(a, in)
	if output == nil || !filepath.IsLocal(in.GetPath()) {
		return fmt.Errorf("cannot stage input %s at %q: the path is invalid, or the output of some indices has been deleted",
			in.GetName(), in.GetPath())
	}
	x := &arrayInput{mgr: mgr, input: in, output: output}
	x.merger.ByIndex = in.Layout == pb.InputLayout_INPUT_LAYOUT_BY_INDEX
	files, err := x.selectFiles(ctx)
	if err != nil {
		return err
	}
	if err := x.checkConflicts(); err != nil {
		return err
	}
	if err := x.stage(ctx, files, s); err != nil {
		return err
	}
	return x.checkConflicts() // only the staged files show the conflicts of packed content
}

// dividesCommonDir reports whether the tasks divide a directory to which several indices contribute.
func (x *arrayInput) dividesCommonDir() bool {
	return x.input.GetParts() > 1 && !x.merger.ByIndex && len(x.output.Parts) > 1
}

// checkPathsAreListed returns an error if packs hide the paths that the tasks must divide.
func (x *arrayInput) checkPathsAreListed() error {
	at := slices.IndexFunc(x.merger.Parts, func(p arraymerge.Part) bool { return p.Manifest.IsPacked() })
	if at < 0 || !x.dividesCommonDir() {
		return nil
	}
	return fmt.Errorf("cannot give each path of input %s to one task, "+
		"because the output of index %d has symbolic links or very many files; "+
		byIndexHint, x.output.Artifact, x.merger.Parts[at].Index)
}

// checkPathsAreDistinct returns an error if a division by file counts could give one path to several tasks.
func (x *arrayInput) checkPathsAreDistinct(ctx context.Context) error {
	all := &arrayInput{mgr: x.mgr, input: x.input, output: x.output, parts: x.output.Parts}
	if err := all.fetchManifests(ctx); err != nil {
		return err
	}
	if name := all.merger.FindRepeatedPath(); name != "" {
		return fmt.Errorf("cannot give each path of input %s to one task, because several indices wrote %q, "+
			"and the number of indices times the number of tasks exceeds %d; "+byIndexHint, x.output.Artifact, name, maxManifestsPerGang)
	}
	return nil
}

// checkConflicts returns an error if the task would lack a file of some index.
func (x *arrayInput) checkConflicts() error {
	conflicts := x.merger.Conflicts.Describe()
	if conflicts == "" {
		return nil
	}
	return fmt.Errorf("in input %s, several indices wrote %s; "+byIndexHint, x.output.Artifact, conflicts)
}

// forEachPart calls do for the input of each part, until a call fails.
func (x *arrayInput) forEachPart(ctx context.Context, do func(ctx context.Context, i int, in *pb.AssignedInput) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentArrayParts)
	for i, part := range x.parts {
		in := &pb.AssignedInput{
			Name:    fmt.Sprintf("%s (index %d)", x.output.Artifact, part.Index),
			Path:    strconv.Itoa(i),
			Content: arrayoutput.Holding(x.output, part),
		}
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return do(ctx, i, in)
		})
	}
	return group.Wait()
}

func (x *arrayInput) fetchManifests(ctx context.Context) error {
	x.merger.Parts = make([]arraymerge.Part, len(x.parts))
	err := x.forEachPart(ctx, func(ctx context.Context, i int, in *pb.AssignedInput) error {
		return x.mgr.retryInput(ctx, in, func(d checkpoint.Digest) error {
			source, release := x.mgr.sources.acquire(in.Content, d)
			defer release()
			m, err := source.Manifest(ctx)
			x.merger.Parts[i] = arraymerge.Part{Index: x.parts[i].Index, Version: x.parts[i].Version, Manifest: m}
			return asFetchError(err)
		})
	})
	if err != nil {
		return err
	}
	return x.checkPathsAreListed()
}

// selectFiles sets x.parts, and returns the task's files.
func (x *arrayInput) selectFiles(ctx context.Context) ([]arraymerge.File, error) {
	shards := int(x.input.GetParts())
	if shards > 1 && shards*len(x.output.Parts) > maxManifestsPerGang {
		return x.selectFilesByCounts(ctx)
	}
	x.parts = x.output.Parts
	if err := x.fetchManifests(ctx); err != nil {
		return nil, err
	}
	files := x.merger.Plan()
	if shards <= 1 {
		return files, nil
	}
	sizes := make([]inputFile, len(files))
	for i, f := range files {
		sizes[i] = inputFile{Path: f.Path, Size: x.merger.Parts[f.Part].Manifest.Entries[f.Entry].Size}
	}
	index, err := x.readSafetensorsIndex(ctx, files, sizes)
	if err != nil {
		return nil, err
	}
	var own []arraymerge.File
	for i, shard := range assignFilesToShards(sizes, index, shards) {
		if shard < 0 || shard == int(x.input.GetPart()) {
			own = append(own, files[i])
		}
	}
	return own, nil
}

// readSafetensorsIndex returns the content of the only safetensors index among files, or nil.
func (x *arrayInput) readSafetensorsIndex(ctx context.Context, files []arraymerge.File, sizes []inputFile) (index []byte, err error) {
	at := findSafetensorsIndex(sizes)
	if at < 0 || sizes[at].Size > maxSafetensorsIndexBytes {
		return nil, nil
	}
	f := files[at]
	in := &pb.AssignedInput{Name: x.input.Name, Path: x.input.Path, Content: arrayoutput.Holding(x.output, x.parts[f.Part])}
	err = x.mgr.retryInput(ctx, in, func(d checkpoint.Digest) error {
		source, release := x.mgr.sources.acquire(in.Content, d)
		defer release()
		file := &SourceFile{source: source, path: x.merger.Parts[f.Part].Manifest.Entries[f.Entry].Path, size: sizes[at].Size}
		index, err = file.ReadAll(ctx)
		return asFetchError(err)
	})
	return index, err
}

// selectFilesByCounts implements selectFiles with only the manifests of the task's own shard. The first task
// verifies the division for all tasks.
func (x *arrayInput) selectFilesByCounts(ctx context.Context) ([]arraymerge.File, error) {
	if x.input.GetPart() == 0 && x.dividesCommonDir() {
		if err := x.checkPathsAreDistinct(ctx); err != nil {
			return nil, err
		}
	}
	ranges := shardOfParts(x.output.Parts, int(x.input.GetPart()), int(x.input.GetParts()))
	for _, r := range ranges {
		x.parts = append(x.parts, r.part)
	}
	if err := x.fetchManifests(ctx); err != nil {
		return nil, err
	}
	x.merger.Includes = func(part, file, files int) bool { return ranges[part].contains(file, files) }
	return x.merger.Plan(), nil
}

// stage stages the files of each part in a directory of its own, and then moves them to the input's path.
func (x *arrayInput) stage(ctx context.Context, files []arraymerge.File, s inputStaging) (err error) {
	final := filepath.Join(s.dir, filepath.FromSlash(x.input.GetPath()))
	if s.dir, err = os.MkdirTemp(s.dir, ".parts-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()
	selected := x.merger.Select(files)
	err = x.forEachPart(ctx, func(ctx context.Context, i int, in *pb.AssignedInput) error {
		if selected[i] == nil {
			return nil
		}
		own := s
		own.files = selectedFiles(x.merger.Parts[i].Manifest, selected[i])
		return x.mgr.stageInputWithRetry(ctx, in, own)
	})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(final, 0o755); err != nil {
		return err
	}
	return x.merger.Move(final, func(part int) string {
		if selected[part] == nil {
			return ""
		}
		return filepath.Join(s.dir, strconv.Itoa(part))
	})
}

// selectedFiles returns nil if all files are selected.
func selectedFiles(m *chunk.Manifest, entries map[int]bool) chunk.FileSet {
	for i, e := range m.Entries {
		if !e.Dir && !entries[i] {
			return m.SelectFiles(func(file int) bool { return entries[file] })
		}
	}
	return nil
}
