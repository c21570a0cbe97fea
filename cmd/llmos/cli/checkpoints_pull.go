package cli

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/extstore"
)

// checkpointPullFlags holds the flags of `llmos checkpoints pull`.
type checkpointPullFlags struct {
	conn   connectionFlags
	store  storeFlags
	force  bool
	output outputFormat // only for the listing
}

func (a *app) checkpointsPullCommand() *cobra.Command {
	var o checkpointPullFlags
	cmd := &cobra.Command{
		Use: "pull JOB[@STEP] [DIR]", Short: "Download a checkpoint to this machine", Args: requireArgCount(0, 2, "a job and an optional directory"),
		Long: `Download a checkpoint into the directory DIR, or into the current directory if you omit DIR. Without
@STEP, the command downloads the newest checkpoint that is on disk. If several ranks saved the
checkpoint, each rank's part goes into a subdirectory such as rank-0.

To resume an interrupted download, run the same command again with --force. With --store, the
command reads from a store and needs no cluster.`,
		Example: "  llmos checkpoints pull train\n  llmos checkpoints pull train-1@1200 /models\n  llmos checkpoints pull --store s3://runs/llmos train",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 { // earlier releases list the checkpoints of the job named pull
				return a.listCheckpoints(cmd, &o.conn, &o.output, cmd.Name())
			}
			ref, err := jobspec.ParseResume(args[0])
			if err != nil {
				return err
			}
			dest, err := a.absPath(append(args, ".")[1])
			if err != nil {
				return err
			}
			if o.store.location != "" {
				return a.pullFromStore(cmd.Context(), o.store.location, extstore.Query{Queue: o.store.queue, Job: ref.Job, Number: ref.Step}, &dataPullFlags{force: o.force}, dest)
			}
			return a.pullCheckpoint(cmd.Context(), &o, ref, dest)
		},
	}
	o.conn.addFlags(cmd)
	o.store.addFlags(cmd)
	o.output.addFlag(cmd)
	_ = cmd.Flags().MarkHidden("output")
	cmd.Flags().BoolVar(&o.force, "force", false, "update an existing local copy by overwriting the files that differ")
	return cmd
}

func (a *app) pullCheckpoint(ctx context.Context, o *checkpointPullFlags, ref *pb.ResumeSpec, dest string) error {
	s, err := a.openSession(ctx, &o.conn)
	if err != nil {
		return err
	}
	defer s.close()
	callCtx, cancel := context.WithTimeout(ctx, o.conn.timeout) // the transfer itself has no time limit
	list, err := s.ListCheckpoints(callCtx, &pb.ListCheckpointsRequest{JobId: ref.Job})
	cancel()
	if err != nil {
		return s.diagnoseError(err)
	}
	onlyInMemory := func(c *pb.Checkpoint) bool { return len(c.MemoryNodeIds) == len(c.NodeIds) }
	i := slices.IndexFunc(list.Checkpoints, func(v *pb.CheckpointView) bool {
		return v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD && (ref.Step == 0 || v.Step == ref.Step) && !slices.ContainsFunc(v.Ranks, onlyInMemory)
	})
	if i < 0 {
		what := "no good checkpoint"
		if ref.Step != 0 {
			what += fmt.Sprintf(" at step %d", ref.Step)
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has %s on the disks of reachable nodes", list.JobId, what).Hint("to list the checkpoints, run: llmos checkpoints %s", list.JobId)
	}
	var parts []*pb.StoredPart
	for _, c := range list.Checkpoints[i].Ranks {
		parts = append(parts, &pb.StoredPart{Rank: c.Rank, Name: c.Name, ManifestSha256: c.ManifestSha256})
	}
	return s.diagnoseError(a.pullParts(ctx, parts, &dataPullFlags{force: o.force}, dest, func(p *pb.StoredPart) clienttransfer.OpenStreamFunc {
		return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
			return s.ReadContent(ctx, &pb.ReadContentRequest{CheckpointJob: list.JobId, ManifestSha256: p.ManifestSha256, Index: list.Index, Manifest: manifest, Chunks: chunks})
		}
	}))
}

// pullParts downloads the parts of a checkpoint into dest, and prints their paths.
func (a *app) pullParts(ctx context.Context, parts []*pb.StoredPart, flags *dataPullFlags, dest string, reader func(*pb.StoredPart) clienttransfer.OpenStreamFunc) error {
	for _, p := range parts {
		if err := chunk.CheckLocalName(p.Name); err != nil || filepath.Base(p.Name) != p.Name { // anyone with access to a store can write the name
			return invalidInputf("the name %q is not valid on this machine", p.Name)
		}
		dir := dest
		if len(parts) > 1 {
			dir = filepath.Join(dest, "rank-"+strconv.Itoa(int(p.Rank)))
		}
		if err := a.pullContent(ctx, p.ManifestSha256, reader(p), flags, dir, p.Name, "name another directory"); err != nil {
			return err
		}
	}
	return nil
}
