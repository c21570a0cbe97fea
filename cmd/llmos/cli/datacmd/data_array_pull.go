package datacmd

import (
	"context"
	"fmt"
	"path"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/arrayoutput"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// This file downloads the output of a whole array.

const maxConcurrentIndexReads = 8

type readVersionFunc func(*pb.ArtifactVersion) (*dirtree.Tree, error)

// checkOutputReachable returns an error if one of the unreachable versions is a part of the output.
func checkOutputReachable(output arrayoutput.Output, unreachable []uint64) error {
	unreachable = slices.Sorted(slices.Values(unreachable))
	isUnreachable := func(v *pb.ArtifactVersion) bool {
		_, found := slices.BinarySearch(unreachable, v.Version)
		return found
	}
	indices := output.Where(isUnreachable)
	if indices == "" {
		return nil
	}
	array := arrayoutput.ID(output.Newest)
	hint := fmt.Sprintf("wait until a node with a copy is reachable, or run: llmos run --again %s_INDEX", array)
	for _, part := range output.Parts {
		if v := part.Version; isUnreachable(v) && v.Store.GetStoredMs() > 0 {
			hint += fmt.Sprintf("; to download index %d from the store, run: llmos data pull --store %s --as-queue %s %s@%d", part.Index, v.Store.Location, v.Store.Queue, v.Artifact, v.Version)
			break
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node has the output of %s of job array %s", indices, array).Hint("%s", hint)
}

// pullArrayOutput downloads an output into the directory dest, and prints the new path. It downloads an
// incomplete output too, and then fails.
func pullArrayOutput(ctx context.Context, a *clibase.App, output arrayoutput.Output, read readVersionFunc, flags *pullFlags, dest string) error {
	newest := output.Newest
	if newest.ArrayPart == nil {
		return clibase.InvalidInputf("version %d of artifact %s is not from a job array, or is from a sweep", newest.Version, newest.Artifact).Hint("omit --by-index")
	}
	output.Parts = slices.DeleteFunc(output.Parts, func(p arrayoutput.Part) bool { return arrayoutput.IsLost(p.Version) })
	missing := output.Missing(nil)
	if missing != "" { // the local copy may have the only files of the missing indices
		flags = new(*flags)
		flags.delete = false
	}
	tree, conflicts, err := readArrayOutput(ctx, a, output, read, flags.byIndex)
	if err == nil && len(output.Parts) > 0 {
		err = pullInto(ctx, a, tree, flags, dest, "download to another directory: llmos data pull "+newest.Artifact+" DIR")
	}
	if err != nil {
		return err
	}
	if conflicts != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the download is incomplete: several indices wrote %s", conflicts).
			Hint("to get a directory for each index, add --by-index")
	}
	if missing != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the download is incomplete: it lacks the output of %s of job array %s", missing, newest.ArrayPart.Array).
			Hint("wait for the array, or rerun those indices with llmos run --again; to download one index, name its version, such as %s@%d", newest.Artifact, newest.Version)
	}
	return nil
}

// readArrayOutput returns the merged parts of an output, and a description of their conflicts.
func readArrayOutput(
	ctx context.Context, a *clibase.App, output arrayoutput.Output, read readVersionFunc, byIndex bool,
) (tree *dirtree.Tree, conflicts string, err error) {
	bar := NewTransferProgressBar(a)
	defer bar.Clear()
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentIndexReads)
	var done atomic.Int32
	parts := make([]dirtree.ArrayPart, len(output.Parts))
	for i, part := range output.Parts {
		group.Go(func() (err error) {
			parts[i] = dirtree.ArrayPart{Index: part.Index, Version: part.Version.Version}
			if err = ctx.Err(); err == nil {
				parts[i].Tree, err = read(part.Version)
			}
			if err != nil {
				return fmt.Errorf("index %d: %w", part.Index, err)
			}
			bar.setText(fmt.Sprintf("listing: %d of %d indices", done.Add(1), len(parts)))
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, "", err
	}
	name := output.Newest.ContentName
	if byIndex {
		name = path.Base(output.Newest.Artifact)
	}
	merged, conflicts, err := dirtree.MergeArray(name, parts, byIndex)
	if err != nil {
		return nil, "", err
	}
	isFile := func(p dirtree.ArrayPart) bool { return !p.Tree.IsDir() }
	if !byIndex && len(merged.Entries) == 2 && slices.ContainsFunc(parts, isFile) { // all indices wrote one file
		return merged.Sub(merged.Entries[1].Path), conflicts, nil
	}
	return &merged.Tree, conflicts, nil
}
