package api

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/savetree"
)

// ListCheckpoints returns a job's checkpoints, one per step, newest first.
func (s *clusterService) ListCheckpoints(ctx context.Context, req *pb.ListCheckpointsRequest) (*pb.ListCheckpointsResponse, error) {
	st, err := s.readState(ctx, req.GetStale())
	if err != nil {
		return nil, err
	}
	job, err := auth.FindAuthorizedJob(ctx, st, req.GetJobId(), access.ViewJobs)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListCheckpointsResponse{JobId: job.Id, Index: st.Index(), Store: state.JobStore(st, job.Spec), StoreStatus: job.Store}
	steps := st.SavedSteps(job.Id)
	resp.Checkpoints = jobreport.BuildCheckpointViews(st, steps)
	resp.Warnings = jobreport.CheckpointWarnings(st, job, steps)
	resp.StoredStepOutdated = state.HasLaterSaveOfStep(steps, job.Store.GetNewest())
	resp.Protection = st.CheckpointProtection(job, steps)
	for _, e := range st.JobEvents(job.Id) {
		if e.Kind == state.EventCheckpointRefused {
			resp.Refused = append(resp.Refused, e)
		}
	}
	return resp, nil
}

// findReadableCheckpoint returns the checkpoint that req names. The caller needs the right to use the
// data of the job's queue.
func findReadableCheckpoint(ctx context.Context, st *state.State, req *pb.ReadContentRequest) (*readableContent, error) {
	job, err := auth.FindAuthorizedJob(ctx, st, req.CheckpointJob, access.ViewJobs)
	if err == nil {
		err = auth.FromContext(ctx).RequirePermission(access.UseData, state.JobQueue(job.Spec), "")
	}
	if err != nil {
		return nil, err
	}
	var found *readableContent
	for _, step := range st.SavedSteps(job.Id) {
		for _, c := range step.Ranks {
			if !bytes.Equal(c.ManifestSha256, req.ManifestSha256) {
				continue
			}
			if found == nil || len(found.nodeIDs) == 0 { // several steps can have the same part
				found = readableCheckpoint(c)
			}
		}
	}
	if found != nil {
		return found, nil
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s no longer has this checkpoint", job.Id).Hint("run the command again to get a newer checkpoint")
}

func readableCheckpoint(c *pb.Checkpoint) *readableContent {
	onDisk := slices.DeleteFunc(slices.Clone(c.NodeIds), func(id string) bool { return slices.Contains(c.MemoryNodeIds, id) })
	return &readableContent{digest: c.ManifestSha256, nodeIDs: onDisk,
		unreachable: fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no reachable node has step %d of job %s on disk", c.Step, c.JobId).
			Hint("use another step; to list the checkpoints, run: llmos checkpoints %s", c.JobId)}
}

// errSeparateEntries means that the ranks of a tree saved entries that do not form one file or directory.
var errSeparateEntries = errors.New("the ranks saved separate checkpoints")

// composeEntry returns the primary entry of parts[main], with the files that the other parts add.
func (s *clusterService) composeEntry(ctx context.Context, st *state.State, parts []*readableContent, main int) (*chunk.LocalFiles, error) {
	tree := &clienttransfer.Tree{}
	for _, part := range parts {
		if err := tree.Add(ctx, part.digest, clienttransfer.Source{Read: s.contentReader(st, part), FailsFast: true}); err != nil {
			return nil, err
		}
	}
	if savetree.HaveOwnVersions(tree.Indexes, main) {
		return nil, errSeparateEntries
	}
	merged := savetree.Merge(tree.Indexes, main, tree.Indexes[main].Rank)
	entry, err := merged.Tree(tree.Parts, merged.Primary)
	if err != nil {
		return nil, err
	}
	return entry.Compose(ctx)
}

// contentReader returns the function with which this server reads content from the nodes.
func (s *clusterService) contentReader(st *state.State, content *readableContent) clienttransfer.OpenStreamFunc {
	return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
			return s.relayContent(ctx, st, content, &pb.ReadContentRequest{Manifest: manifest, Chunks: chunks}, send)
		}), nil
	}
}
