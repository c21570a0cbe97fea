package taskattach

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/term"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file contains helpers for commands that run inside a task.

// InterruptedError means that a remote command was terminated or detached before it could exit. The
// job may still be running.
type InterruptedError struct {
	Err       error // carries the exit code
	JobEnding bool  // the job is ending too
}

func (e InterruptedError) Error() string { return e.Err.Error() }

// Unwrap returns the error that carries the exit code.
func (e InterruptedError) Unwrap() error { return e.Err }

// IsJobEnding reports whether err is an InterruptedError for a job that is already ending.
func IsJobEnding(err error) bool {
	var c InterruptedError
	return errors.As(err, &c) && c.JobEnding
}

// InteractiveTTY returns the input terminal if both input and output are terminals, and nil
// otherwise.
func InteractiveTTY(in io.Reader, outTTY bool) *os.File {
	if f, isFile := in.(*os.File); isFile && outTTY && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}

// terminalSize returns the size of tty, or nil if the size is unavailable.
func terminalSize(tty *os.File) *pb.TerminalSize {
	columns, rows, err := WindowSize(tty)
	if err != nil {
		return nil
	}
	return &pb.TerminalSize{Rows: uint32(rows), Columns: uint32(columns)}
}

// FindLatestShellJob returns the ID of the user's newest running shell job. A shell job is
// recognized by an idle timeout.
func FindLatestShellJob(ctx context.Context, c pb.ClusterServiceClient, user string) (job string, err error) {
	req := &pb.ListJobsRequest{State: []pb.JobState{pb.JobState_JOB_STATE_RUNNING}, User: user, Newest: true, Brief: true}
	shell, err := client.FirstJob(ctx, c.ListJobs, req, func(j *pb.Job) bool {
		return slices.ContainsFunc(j.GetSpec().GetRoles(), func(r *pb.RoleSpec) bool { return r.IdleAfterMs > 0 })
	})
	if err != nil {
		return "", err
	}
	if shell != nil {
		return shell.Id, nil
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "you have no running shell jobs").Hint("start a shell with llmos shell, or reconnect to a terminal in another job with: llmos attach JOB")
}
