package logscmd

import (
	"context"
	"errors"
	"fmt"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

// printArrayLogs prints the logs of an array's jobs, prefixing each line with the array index. If
// failed is true, it includes only jobs that finished without success.
func printArrayLogs(ctx context.Context, a *clibase.App, s *clibase.Session, job *pb.Job, req *pb.ReadLogsRequest, failed bool) error {
	which := indices.Of(job.GetSpec().GetArray())
	if failed {
		why, err := s.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: job.GetId()})
		if err != nil {
			return err
		}
		if which, err = indices.Parse(why.GetFailedIndices()); err != nil {
			a.Eprintf("job array %s has no failed jobs\n", job.GetId())
			return nil
		}
	}
	v := NewLogView(a, true, req.Follow, false)
	if req.Follow {
		defer v.StartAutoRefresh()()
	}
	return errors.Join(readArrayLogs(ctx, s, job, which, req, v), v.Close())
}

// readArrayLogs streams the logs of the selected array indices to v.
func readArrayLogs(ctx context.Context, s *clibase.Session, job *pb.Job, which indices.Set, req *pb.ReadLogsRequest,
	v *logview.TextPrinter) error {
	return s.ReadCopies(ctx, job.GetId(), which, req, func(n int32, c *pb.LogChunk) error {
		of := fmt.Sprintf("%d.", n)
		if c == nil {
			return v.FinishReplica(of)
		}
		return v.Print(of, c)
	})
}

// FollowJobLogs streams a job's logs to v until the job finishes.
func FollowJobLogs(ctx context.Context, a *clibase.App, s *clibase.Session, id string, v *logview.TextPrinter) error {
	stopFollowing := v.StartAutoRefresh()
	req := &pb.ReadLogsRequest{JobId: id, Rank: AllRanks, Follow: true}
	view, err := s.FindJob(ctx, id)
	if array := view.GetJob().GetSpec().GetArray(); err == nil && array != nil {
		err = readArrayLogs(ctx, s, view.Job, indices.Of(array), req, v)
	} else {
		err = s.ReadLogs(ctx, req, func(c *pb.LogChunk) error { return v.Print("", c) })
	}
	stopFollowing()
	return errors.Join(err, v.Close())
}
