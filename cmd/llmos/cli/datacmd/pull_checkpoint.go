package datacmd

import (
	"context"
	"fmt"
	"slices"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
	"llmos/transport/extstore"
	"llmos/transport/savetree"
)

// This file downloads a checkpoint.

func (p *pull) checkpointQuery(text string) (extstore.Query, error) {
	ref, err := jobspec.ParseResume(text)
	return extstore.Query{Queue: p.queue, Job: ref.GetJob(), Number: ref.GetStep()}, err
}

func (p *pull) pullCheckpoint(ctx context.Context, text string) error {
	ref, err := jobspec.ParseResume(text)
	if err != nil {
		return err
	}
	callCtx, cancel := context.WithTimeout(ctx, p.conn.Timeout) // the transfer itself has no time limit
	list, err := p.s.ListCheckpoints(callCtx, &pb.ListCheckpointsRequest{JobId: ref.Job})
	cancel()
	if err != nil {
		return err
	}
	checkpoint, err := FindCheckpointOnDisk(list, ref.Step)
	if err != nil {
		return err
	}
	var parts []*pb.StoredPart
	for _, c := range checkpoint.Ranks {
		part := &pb.StoredPart{Rank: c.Rank, Name: c.Name, ManifestSha256: c.ManifestSha256, Tree: c.Tree}
		if c.Tree != nil {
			part.ManifestSha256 = c.Tree.OtherContent.GetManifestSha256()
		}
		parts = append(parts, part)
	}
	return p.pullParts(ctx, parts, func(part *pb.StoredPart) clienttransfer.Source {
		return clusterSource(p.s, &pb.ReadContentRequest{CheckpointJob: list.JobId, ManifestSha256: part.ManifestSha256, Index: list.Index})
	})
}

// pullParts downloads the parts of a checkpoint, or the single part of an artifact in a store.
func (p *pull) pullParts(ctx context.Context, parts []*pb.StoredPart, source func(*pb.StoredPart) clienttransfer.Source) error {
	if parts[0].Tree != nil {
		return p.pullTree(ctx, parts, source)
	}
	if p.tree {
		return clibase.InvalidInputf("the checkpoint is a single file or directory, " +
			"because its job set no checkpoint.path or ran on an earlier release").Hint("omit --tree")
	}
	for _, part := range parts {
		subdir := ""
		if len(parts) > 1 {
			subdir = rankDir(part.Rank)
		}
		content, err := clienttransfer.OpenRemote(ctx, part.ManifestSha256, source(part))
		if err != nil {
			return err
		}
		tree, err := dirtree.Read(content)
		if err == nil {
			err = p.downloadNamed(ctx, tree, subdir, true)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func rankDir(rank int32) string { return fmt.Sprint("rank-", rank) }

// pullTree implements pullParts for a checkpoint directory.
func (p *pull) pullTree(ctx context.Context, parts []*pb.StoredPart, source func(*pb.StoredPart) clienttransfer.Source) error {
	tree := &clienttransfer.Tree{}
	for _, part := range parts {
		if err := tree.Add(ctx, part.ManifestSha256, source(part)); err != nil {
			return err
		}
	}
	pull := func(tree *clienttransfer.Tree, merged *savetree.Index, top, subdir string) error {
		files, err := merged.Tree(tree.Parts, top)
		if err != nil {
			return err
		}
		return p.downloadNamed(ctx, files, subdir, true)
	}
	leader := max(slices.IndexFunc(parts, func(p *pb.StoredPart) bool { return len(p.Tree.GetMembers()) > 0 }), 0)
	merged := savetree.Merge(tree.Indexes, leader, parts[leader].Rank)
	if p.tree {
		return pull(tree, merged, "", "")
	}
	writers := slices.DeleteFunc(slices.Clone(parts), func(p *pb.StoredPart) bool {
		isWriter := func(m *pb.TreeMember) bool { return m.Rank == p.Rank && m.Required }
		return !slices.ContainsFunc(parts[leader].Tree.GetMembers(), isWriter)
	})
	hasShard := slices.ContainsFunc(writers, func(p *pb.StoredPart) bool {
		return p.Tree.GetState() != pb.TreeState_TREE_STATE_FINISHED || p.Tree.GetRestoredEntry()
	})
	if len(writers) < 2 || hasShard && !savetree.HaveOwnVersions(tree.Indexes, leader) {
		return pull(tree, merged, merged.Primary, "")
	}
	for _, part := range writers {
		own := tree.Only(slices.Index(parts, part))
		if err := pull(own, savetree.Merge(own.Indexes, 0, part.Rank), own.Indexes[0].Primary, rankDir(part.Rank)); err != nil {
			return err
		}
	}
	return nil
}

// FindCheckpointOnDisk returns the good checkpoint at a step. Step 0 selects the latest checkpoint.
func FindCheckpointOnDisk(list *pb.ListCheckpointsResponse, step int64) (*pb.CheckpointView, error) {
	onlyInMemory := func(c *pb.Checkpoint) bool { return len(c.MemoryNodeIds) == len(c.NodeIds) }
	i := slices.IndexFunc(list.Checkpoints, func(v *pb.CheckpointView) bool {
		return v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD && (step == 0 || v.Step == step) && !slices.ContainsFunc(v.Ranks, onlyInMemory)
	})
	if i < 0 {
		what := "no good checkpoint"
		if step != 0 {
			what += fmt.Sprintf(" at step %d", step)
		}
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has %s on the disks of reachable nodes", list.JobId, what).
			Hint("to list the checkpoints, run: llmos checkpoints %s", list.JobId)
	}
	return list.Checkpoints[i], nil
}
