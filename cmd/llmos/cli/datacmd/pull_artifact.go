package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"sync/atomic"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/arrayoutput"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
	"llmos/transport/extstore"
)

// This file downloads an artifact version, or the output of a whole array.

// batchStateVersion is the first state version at which all servers and agents serve ReadContentRequest.batch.
const batchStateVersion = 11

func (p *pull) artifactQueue() string { return cmp.Or(p.queue, p.a.Getenv("LLMOS_QUEUE")) }

func (p *pull) findArtifact(ctx context.Context, name string) error {
	_, err := p.s.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: p.artifactQueue(), VersionLimit: 1})
	return err
}

func (p *pull) artifactQuery(text string) (q extstore.Query, err error) {
	ref, err := parseArtifactArg(text)
	switch {
	case err != nil:
		return q, err
	case p.byIndex:
		return q, clibase.InvalidInputf("--by-index cannot be used with --store").Hint("download each version with %s@VERSION", ref.Name)
	case ref.Tag != "" || len(ref.ManifestSha256) > 0:
		return q, clibase.InvalidInputf("a store identifies versions only by number").
			Hint("use %s for the newest version, or %s@VERSION", ref.Name, ref.Name)
	}
	return extstore.Query{Queue: p.artifactQueue(), Artifact: ref.Name, Number: int64(ref.Version)}, nil
}

func (p *pull) pullArtifact(ctx context.Context, text string) error {
	ref, err := parseArtifactArg(text)
	if err != nil {
		return err
	}
	list, v, err := findVersion(ctx, p.s, p.conn.Timeout, ref, p.artifactQueue())
	if err != nil {
		return err
	}
	p.result.Version = &v.Version
	if p.byIndex || arrayoutput.IsNamedBy(ref, v) {
		return p.pullArrayOutput(ctx, list, arrayoutput.Collect(v, slices.Values(list.Artifacts[0].Versions)))
	}
	tree, err := ReadVersion(ctx, p.s, v, p.artifactQueue(), list.Index, dirtree.Read)
	if err != nil {
		return err
	}
	return p.downloadNamed(ctx, tree, "", true)
}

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
			hint += fmt.Sprintf("; to download index %d from the store, run: llmos data pull --store %s --as-queue %s %s@%d",
				part.Index, v.Store.Location, v.Store.Queue, v.Artifact, v.Version)
			break
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node has the output of %s of job array %s", indices, array).
		Hint("%s", hint)
}

// pullArrayOutput downloads an output. It downloads an incomplete output too, and then fails.
func (p *pull) pullArrayOutput(ctx context.Context, list *pb.ListArtifactsResponse, output arrayoutput.Output) error {
	if err := checkOutputReachable(output, list.UnreachableVersions); err != nil {
		return err
	}
	newest := output.Newest
	if newest.ArrayPart == nil {
		return clibase.InvalidInputf("version %d of artifact %s is not from a job array, or is from a sweep",
			newest.Version, newest.Artifact).Hint("omit --by-index")
	}
	output.Parts = slices.DeleteFunc(output.Parts, func(p arrayoutput.Part) bool { return arrayoutput.IsLost(p.Version) })
	missing := output.Missing(nil)
	tree, conflicts, err := p.readArrayOutput(ctx, list, output)
	if err == nil && len(output.Parts) > 0 {
		err = p.downloadNamed(ctx, tree, "", missing == "" && conflicts == "")
	}
	if err != nil {
		return err
	}
	if conflicts != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the download is incomplete: several indices wrote %s", conflicts).
			Hint("to get a directory for each index, add --by-index")
	}
	if missing != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the download is incomplete: it lacks the output of %s of job array %s",
			missing, newest.ArrayPart.Array).
			Hint("wait for the array, or rerun those indices with llmos run --again; "+
				"to download one index, name its version, such as %s@%d",
				newest.Artifact, newest.Version)
	}
	return nil
}

// readArrayOutput returns the merged parts of an output, and a description of their conflicts.
func (p *pull) readArrayOutput(
	ctx context.Context, list *pb.ListArtifactsResponse, output arrayoutput.Output,
) (tree *dirtree.Tree, conflicts string, err error) {
	readBatch := func(ctx context.Context, req *pb.ReadContentRequest) (contentStream, error) {
		req.AsQueue = p.artifactQueue()
		req.Index = list.Index
		return p.s.ReadContent(ctx, req)
	}
	batchers := map[string]*clienttransfer.Batcher{} // by the node that a server tries first
	sources := make([]clienttransfer.Source, len(output.Parts))
	for i, part := range output.Parts {
		sources[i] = versionSource(p.s, part.Version, p.artifactQueue(), list.Index)
		if nodes := part.Version.NodeIds; list.StateVersion >= batchStateVersion && len(nodes) > 0 {
			batchers[nodes[0]] = cmp.Or(batchers[nodes[0]], &clienttransfer.Batcher{Read: readBatch, Creds: p.s.Creds})
			sources[i].Batcher = batchers[nodes[0]]
		}
	}
	bar := NewTransferProgressBar(p.a)
	defer bar.Clear()
	var done atomic.Int32
	parts := make([]dirtree.ArrayPart, len(output.Parts))
	err = clienttransfer.ReadTrees(ctx, sources, func(i int, tree *dirtree.Tree, err error) error {
		part := output.Parts[i]
		if err != nil {
			return fmt.Errorf("index %d: %w", part.Index, err)
		}
		parts[i] = dirtree.ArrayPart{Index: part.Index, Version: part.Version.Version, Tree: tree}
		bar.setText(fmt.Sprintf("listing: %d of %d indices", done.Add(1), len(parts)))
		return nil
	})
	if err != nil {
		return nil, "", err
	}
	name := output.Newest.ContentName
	if p.byIndex {
		name = path.Base(output.Newest.Artifact)
	}
	merged, conflicts, err := dirtree.MergeArray(name, parts, p.byIndex)
	if err != nil {
		return nil, "", err
	}
	isFile := func(p dirtree.ArrayPart) bool { return !p.Tree.IsDir() }
	if !p.byIndex && len(merged.Entries) == 2 && slices.ContainsFunc(parts, isFile) { // all indices wrote one file
		return merged.Sub(merged.Entries[1].Path), conflicts, nil
	}
	return &merged.Tree, conflicts, nil
}
