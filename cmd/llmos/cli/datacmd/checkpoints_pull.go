package datacmd

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
	"llmos/transport/extstore"
	"llmos/transport/savetree"
)

// checkpointPullFlags holds the flags of `llmos checkpoints pull`.
type checkpointPullFlags struct {
	conn   clibase.ConnectionFlags
	store  storeFlags
	force  bool
	tree   bool
	output clibase.OutputFormat
}

func checkpointsPullCommand(a *clibase.App) *cobra.Command {
	var o checkpointPullFlags
	cmd := &cobra.Command{
		Use: "pull JOB[@STEP] [DIR]", Short: "Download a checkpoint to this machine",
		Args: clibase.RequireArgCount(1, 2, "a job and an optional directory"),
		Long: `Download a checkpoint into the directory DIR, or into the current directory if you omit DIR. Without
@STEP, the command downloads the newest checkpoint that is on disk. The result has the shards of all
ranks. If each rank saved a checkpoint of its own, each rank's part goes into a subdirectory such as
rank-0.

With --tree, the command downloads the job's whole checkpoint.path as it was after that save.

To resume an interrupted download, run the same command again with --force. With --store, the
command reads from a store and needs no cluster.`,
		Example: "  llmos checkpoints pull train\n  llmos checkpoints pull train-1@1200 /models\n  llmos checkpoints pull --store s3://runs/llmos train",
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := jobspec.ParseResume(args[0])
			if err != nil {
				return err
			}
			dest, err := a.AbsPath(append(args, ".")[1])
			if err != nil {
				return err
			}
			if o.store.location != "" {
				return pullFromStore(cmd.Context(), a, o.store.location, extstore.Query{Queue: o.store.queue, Job: ref.Job, Number: ref.Step}, &pullFlags{force: o.force, tree: o.tree}, dest)
			}
			return pullCheckpoint(cmd.Context(), a, &o, ref, dest)
		},
	}
	o.conn.AddFlags(cmd)
	o.store.addFlags(cmd)
	o.output.AddFlag(cmd)
	a.ReportDownloadsAs(cmd, &o.output)
	cmd.Flags().BoolVar(&o.force, "force", false, "update an existing local copy by overwriting the files that differ")
	cmd.Flags().BoolVar(&o.tree, "tree", false, "download the whole checkpoint directory, with earlier saves and pointer files")
	return cmd
}

func pullCheckpoint(ctx context.Context, a *clibase.App, o *checkpointPullFlags, ref *pb.ResumeSpec, dest string) error {
	s, err := a.OpenSession(ctx, &o.conn)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	callCtx, cancel := context.WithTimeout(ctx, o.conn.Timeout) // the transfer itself has no time limit
	list, err := s.ListCheckpoints(callCtx, &pb.ListCheckpointsRequest{JobId: ref.Job})
	cancel()
	if err != nil {
		return s.DiagnoseError(err)
	}
	checkpoint, err := FindCheckpointOnDisk(list, ref.Step)
	if err != nil {
		return err
	}
	var parts []*pb.StoredPart
	for _, c := range checkpoint.Ranks {
		p := &pb.StoredPart{Rank: c.Rank, Name: c.Name, ManifestSha256: c.ManifestSha256, Tree: c.Tree}
		if c.Tree != nil {
			p.ManifestSha256 = c.Tree.OtherContent.GetManifestSha256()
		}
		parts = append(parts, p)
	}
	return s.DiagnoseError(pullParts(ctx, a, parts, &pullFlags{force: o.force, tree: o.tree}, dest, func(p *pb.StoredPart) clienttransfer.OpenStreamFunc {
		return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
			return s.ReadContent(ctx, &pb.ReadContentRequest{CheckpointJob: list.JobId, ManifestSha256: p.ManifestSha256, Index: list.Index, Manifest: manifest, Chunks: chunks})
		}
	}))
}

// pullParts downloads the parts of a checkpoint into dest, and prints their paths.
func pullParts(ctx context.Context, a *clibase.App, parts []*pb.StoredPart, flags *pullFlags, dest string, reader func(*pb.StoredPart) clienttransfer.OpenStreamFunc) error {
	if parts[0].Tree != nil {
		return pullTree(ctx, a, parts, flags, dest, reader)
	}
	if flags.tree {
		return clibase.InvalidInputf("the checkpoint is a single file or directory, because its job set no checkpoint.path or ran on an earlier release").Hint("omit --tree")
	}
	for _, p := range parts {
		dir := dest
		if len(parts) > 1 {
			dir = rankDir(dest, p.Rank)
		}
		content, err := clienttransfer.OpenRemote(ctx, p.ManifestSha256, clienttransfer.Source{Read: reader(p)})
		if err != nil {
			return err
		}
		tree, err := dirtree.Read(content)
		if err == nil {
			err = pullInto(ctx, a, tree, flags, dir, otherDirectoryHint)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

const otherDirectoryHint = "name another directory"

func rankDir(dest string, rank int32) string {
	return filepath.Join(dest, "rank-"+strconv.Itoa(int(rank)))
}

// pullTree implements pullParts for a checkpoint directory.
func pullTree(ctx context.Context, a *clibase.App, parts []*pb.StoredPart, flags *pullFlags, dest string, reader func(*pb.StoredPart) clienttransfer.OpenStreamFunc) error {
	tree := &clienttransfer.Tree{}
	for _, p := range parts {
		if err := tree.Add(ctx, p.ManifestSha256, clienttransfer.Source{Read: reader(p)}); err != nil {
			return err
		}
	}
	pull := func(tree *clienttransfer.Tree, merged *savetree.Index, top, dir string) error {
		files, err := merged.Tree(tree.Parts, top)
		if err != nil {
			return err
		}
		return pullInto(ctx, a, files, flags, dir, otherDirectoryHint)
	}
	leader := max(slices.IndexFunc(parts, func(p *pb.StoredPart) bool { return len(p.Tree.GetMembers()) > 0 }), 0)
	merged := savetree.Merge(tree.Indexes, leader, parts[leader].Rank)
	if flags.tree {
		return pull(tree, merged, "", dest)
	}
	writers := slices.DeleteFunc(slices.Clone(parts), func(p *pb.StoredPart) bool {
		isWriter := func(m *pb.TreeMember) bool { return m.Rank == p.Rank && m.Required }
		return !slices.ContainsFunc(parts[leader].Tree.GetMembers(), isWriter)
	})
	hasShard := slices.ContainsFunc(writers, func(p *pb.StoredPart) bool {
		return p.Tree.GetState() != pb.TreeState_TREE_STATE_FINISHED || p.Tree.GetRestoredEntry()
	})
	if len(writers) < 2 || hasShard && !savetree.HaveOwnVersions(tree.Indexes, leader) {
		return pull(tree, merged, merged.Primary, dest)
	}
	for _, p := range writers {
		own := tree.Only(slices.Index(parts, p))
		if err := pull(own, savetree.Merge(own.Indexes, 0, p.Rank), own.Indexes[0].Primary, rankDir(dest, p.Rank)); err != nil {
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
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has %s on the disks of reachable nodes", list.JobId, what).Hint("to list the checkpoints, run: llmos checkpoints %s", list.JobId)
	}
	return list.Checkpoints[i], nil
}
