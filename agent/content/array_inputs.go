package content

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"llmos/agent/checkpoint"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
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
	trees  []dirtree.ArrayPart   // in the order of parts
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

// stageArrayInput stages an input with a layout.
func (mgr *Manager) stageArrayInput(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput, s inputStaging) error {
	output := findArrayOutput(a, in)
	if output == nil || !filepath.IsLocal(in.GetPath()) {
		return fmt.Errorf("cannot stage input %s at %q: the path is invalid, or the output of some indices has been deleted",
			in.GetName(), in.GetPath())
	}
	x := &arrayInput{mgr: mgr, input: in, output: output}
	merged, err := x.selectFiles(ctx)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(s.dir, filepath.FromSlash(in.GetPath())), 0o755); err != nil {
		return err
	}
	s.partMu = &sync.Mutex{}
	return x.forEachPart(ctx, func(ctx context.Context, i int, in *pb.AssignedInput) error {
		if len(x.trees[i].Added) == 0 {
			return nil
		}
		own := s
		own.part = merged.Part(x.trees[i].Added)
		return mgr.stageInputWithRetry(ctx, in, own)
	})
}

func (x *arrayInput) isByIndex() bool { return x.input.Layout == pb.InputLayout_INPUT_LAYOUT_BY_INDEX }

// checkPathsAreDistinct returns an error if a division by file counts could give one path to several tasks.
func (x *arrayInput) checkPathsAreDistinct(ctx context.Context) error {
	all := &arrayInput{mgr: x.mgr, input: x.input, output: x.output, parts: x.output.Parts}
	if err := all.readTrees(ctx); err != nil {
		return err
	}
	merged := dirtree.NewMerger("")
	for _, part := range all.trees {
		for _, e := range part.Tree.Entries {
			if !part.Tree.IsDir() {
				e.Path = part.Tree.Name
			}
			if old := merged.Find(e.Path); old != nil && (!old.Mode.IsDir() || !e.Mode.IsDir()) {
				return fmt.Errorf("cannot give each path of input %s to one task, because several indices wrote %q, "+
					"and the number of indices times the number of tasks exceeds %d; "+byIndexHint,
					x.output.Artifact, e.Path, maxManifestsPerGang)
			}
			merged.Put(e)
		}
	}
	return nil
}

// forEachPart calls do for the input of each part, until a call fails.
func (x *arrayInput) forEachPart(ctx context.Context, do func(ctx context.Context, i int, in *pb.AssignedInput) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentArrayParts)
	for i, part := range x.parts {
		in := &pb.AssignedInput{
			Name:    fmt.Sprintf("%s (index %d)", x.output.Artifact, part.Index),
			Path:    x.input.GetPath(),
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

func (x *arrayInput) readTrees(ctx context.Context) error {
	x.trees = make([]dirtree.ArrayPart, len(x.parts))
	// The trees read further data after forEachPart has ended its context.
	return x.forEachPart(ctx, func(partCtx context.Context, i int, in *pb.AssignedInput) error {
		return x.mgr.retryInput(partCtx, in, func(d checkpoint.Digest) error {
			c, err := x.mgr.openInput(partCtx, in, d)
			if err != nil {
				return err
			}
			tree, err := dirtree.Read(c)
			if err != nil {
				return err
			}
			if c.ctx = ctx; x.input.GetParts() > 1 {
				tree.FollowFileLinks()
			}
			x.trees[i] = dirtree.ArrayPart{Index: x.parts[i].Index, Version: x.parts[i].Version, Tree: tree}
			return nil
		})
	})
}

// merge returns an error if the task would lack a file of some index.
func (x *arrayInput) merge() (*dirtree.Merger, error) {
	merged, conflicts, err := dirtree.MergeArray("", x.trees, x.isByIndex())
	if conflicts != "" {
		err = fmt.Errorf("in input %s, several indices wrote %s; "+byIndexHint, x.output.Artifact, conflicts)
	}
	return merged, err
}

// selectFiles sets x.parts, and x.trees with the entries that the task gets from each part.
func (x *arrayInput) selectFiles(ctx context.Context) (*dirtree.Merger, error) {
	shards := int(x.input.GetParts())
	if shards > 1 && shards*len(x.output.Parts) > maxManifestsPerGang {
		return x.selectFilesByCounts(ctx)
	}
	x.parts = x.output.Parts
	if err := x.readTrees(ctx); err != nil {
		return nil, err
	}
	merged, err := x.merge()
	if err != nil || shards <= 1 {
		return merged, err
	}
	var entries []dirtree.Entry
	for _, part := range x.trees {
		entries = append(entries, part.Added...)
	}
	isOwn, err := selectShardFiles(entries, x.input)
	if err != nil {
		return nil, err
	}
	for i := range x.trees {
		x.trees[i].Added = slices.DeleteFunc(x.trees[i].Added, func(e dirtree.Entry) bool { return !isOwn(&e) })
	}
	return merged, nil
}

// selectFilesByCounts implements selectFiles with only the manifests of the task's own shard. The first task
// verifies the division for all tasks.
func (x *arrayInput) selectFilesByCounts(ctx context.Context) (*dirtree.Merger, error) {
	if x.input.GetPart() == 0 && !x.isByIndex() && len(x.output.Parts) > 1 {
		if err := x.checkPathsAreDistinct(ctx); err != nil {
			return nil, err
		}
	}
	ranges := shardOfParts(x.output.Parts, int(x.input.GetPart()), int(x.input.GetParts()))
	for _, r := range ranges {
		x.parts = append(x.parts, r.part)
	}
	if err := x.readTrees(ctx); err != nil {
		return nil, err
	}
	for i, part := range x.trees {
		positions := map[string]int{}
		for _, e := range part.Tree.Entries {
			if e.Mode.IsRegular() {
				positions[e.Path] = len(positions)
			}
		}
		x.trees[i].Tree = part.Tree.Select(func(e *dirtree.Entry) bool {
			return !e.Mode.IsRegular() || ranges[i].contains(positions[e.Path], len(positions))
		})
	}
	return x.merge()
}
