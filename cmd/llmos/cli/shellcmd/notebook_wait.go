package shellcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

const (
	notebookPollInterval = 200 * time.Millisecond // between checks of whether Jupyter is up
	notebookProbeTimeout = 5 * time.Second        // for one check
	notebookLogTailLines = 20                     // log lines read to find out why the job ended
)

// jupyterPortAndTokenScript runs inside the task and prints Jupyter's port and token.
const jupyterPortAndTokenScript = `echo "${LLMOS_PORT_NOTEBOOK:-0} $({ echo notebook; cat "$LLMOS_ATTEMPT_KEY_FILE"; } | sha256sum | cut -c1-48)"`

// errNotebookStarted stops the watch when the job is running.
var errNotebookStarted = errors.New("the notebook job has started")

// waitForJupyter waits until Jupyter responds, and returns the port and token.
func (s *notebookSession) waitForJupyter(ctx context.Context) (port int, token string, err error) {
	if err := s.waitForJobStart(ctx); err != nil {
		return 0, "", err
	}
	for {
		if port == 0 {
			port, token, err = s.fetchPortAndToken(ctx)
		}
		if err == nil {
			if answers, _ := s.probeJupyter(ctx, port); answers {
				return port, token, nil
			}
		}
		if ended := s.errorIfJobEnded(ctx); ended != nil || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_INVALID || fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED {
			return 0, "", cmp.Or(ended, err)
		}
		if ctxtime.Sleep(ctx, notebookPollInterval) != nil {
			return 0, "", context.Cause(ctx)
		}
	}
}

// waitForJobStart waits until the job is running, and prints the pending reason meanwhile.
func (s *notebookSession) waitForJobStart(ctx context.Context) error {
	reported := ""
	err := s.cluster.WatchJob(ctx, s.job, func(view *pb.JobView) error {
		job := view.GetJob()
		s.job, s.epoch = job.GetId(), job.GetEpoch()
		if job.GetState() == pb.JobState_JOB_STATE_RUNNING && job.GetStartedMs() > 0 {
			s.logf("%s", describeNotebookStorage(job))
			return errNotebookStarted
		}
		if why := view.GetWaitingReason(); job.GetState() == pb.JobState_JOB_STATE_PENDING && why != "" && why != reported {
			reported = why
			s.logf("%s is pending: %s", s.job, why)
		}
		return nil
	})
	switch {
	case errors.Is(err, errNotebookStarted):
		return nil
	case err != nil:
		return err
	}
	return s.errorIfJobEnded(ctx)
}

// errorIfJobEnded returns an error if the job has finished, and nil otherwise. The error message is
// the job's last log line, if there is one.
func (s *notebookSession) errorIfJobEnded(ctx context.Context) error {
	view, err := s.cluster.GetJob(ctx, &pb.GetJobRequest{JobId: s.job})
	if err != nil || !client.Finished(view.GetJob().GetState()) {
		return nil // after an RPC error, the caller checks again
	}
	job := view.GetJob()
	var log bytes.Buffer
	_ = s.cluster.ReadLogs(ctx, &pb.ReadLogsRequest{JobId: s.job, TailLines: notebookLogTailLines}, func(c *pb.LogChunk) error { // best effort
		log.Write(c.Data)
		return nil
	})
	lines := strings.Split(strings.TrimSpace(log.String()), "\n")
	if last := lines[len(lines)-1]; last != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", last).Hint("job %s has finished; to see the full output, run: llmos logs %s", s.job, s.job)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s has finished: %s", s.job, job.GetReason()).Hint("to start a new notebook, run: llmos notebook")
}

// waitForAttemptEnd blocks until the connected attempt ends, and returns an error that describes
// the end.
func (s *notebookSession) waitForAttemptEnd(ctx context.Context) error {
	for {
		err := s.watchAttempt(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			return err
		}
		select { // retry after a temporary network outage
		case <-ctx.Done():
		case <-time.After(notebookPollInterval):
		}
	}
	if view, err := s.cluster.GetJob(ctx, &pb.GetJobRequest{JobId: s.job}); err == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s has finished: %s", s.job, view.GetJob().GetReason()).Hint("to start a new notebook, run: llmos notebook")
	}
	return nil
}

// watchAttempt blocks until the job finishes or restarts.
func (s *notebookSession) watchAttempt(ctx context.Context) error {
	return s.cluster.WatchJob(ctx, s.job, func(view *pb.JobView) error {
		if view.GetJob().GetEpoch() != s.epoch {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "job %s was restarted, which also restarted its Jupyter kernels", s.job).Hint("to reconnect, run: llmos notebook %s", s.job)
		}
		return nil
	})
}

// fetchPortAndToken runs jupyterPortAndTokenScript in the task and parses the output.
func (s *notebookSession) fetchPortAndToken(ctx context.Context) (port int, token string, err error) {
	ctx, cancel := context.WithTimeout(ctx, notebookProbeTimeout)
	defer cancel()
	stream, err := s.cluster.Exec(ctx)
	if err == nil {
		start := &pb.ExecStart{JobId: s.job, Command: []string{"/bin/sh", "-c", jupyterPortAndTokenScript}}
		err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: start}})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, "", err
	}
	var stdout strings.Builder
	for {
		out, err := stream.Recv()
		if err != nil {
			return 0, "", fault.Crossed(err, false)
		}
		stdout.Write(out.GetStdout())
		if out.GetEnd() != nil {
			break
		}
	}
	if _, err := fmt.Sscan(stdout.String(), &port, &token); err != nil || port == 0 {
		return 0, "", clibase.InvalidInputf("job %s is not a notebook: the job has no port named notebook", s.job).Hint("to reach another port of the job, run: llmos forward %s PORT", s.job)
	}
	return port, token, nil
}

// probeJupyter reports whether the task's port responds to an HTTP request.
func (s *notebookSession) probeJupyter(ctx context.Context, port int) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, notebookProbeTimeout)
	defer cancel()
	stream, err := s.cluster.Forward(ctx)
	if err != nil {
		return false, err
	}
	for _, in := range []*pb.ForwardInput{
		{Input: &pb.ForwardInput_Start{Start: &pb.ForwardStart{JobId: s.job, Port: int32(port)}}},
		{Input: &pb.ForwardInput_Data{Data: []byte("GET /api HTTP/1.0\r\n\r\n")}},
	} {
		if err := stream.Send(in); err != nil {
			break // Recv returns the cause
		}
	}
	for {
		out, err := stream.Recv()
		if err != nil {
			return false, err
		}
		if len(out.GetData()) > 0 {
			return true, nil
		}
	}
}

// describeNotebookStorage returns a sentence about where a notebook job saves edits.
func describeNotebookStorage(job *pb.Job) string {
	role := job.GetSpec().GetRoles()[0]
	switch {
	case slices.ContainsFunc(role.Inputs, func(in *pb.InputSpec) bool { return in.Use == pb.InputUse_INPUT_USE_CODE }):
		return "edits are saved in the job's copy of your directory, not on this machine; after you stop the job, download them with: llmos pull " + job.Id
	case role.Image != "":
		return "edits are saved in the container, and only those in a mounted directory outlast the job"
	case role.Workdir != "":
		return "edits are saved in " + clibase.SanitizeLine(role.Workdir) + " on the node"
	}
	return "edits are saved in a temporary directory on the node, and do not outlast the job"
}
