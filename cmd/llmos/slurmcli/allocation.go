package slurmcli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/slurmnode"
	"llmos/cmd/llmos/taskattach"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// This file creates the allocations of salloc and srun, and connects to the nodes of a running job.

// queuedNoticeDelay is how long a job can be pending before the command says that it waits.
const queuedNoticeDelay = time.Second

// allocation is a running job without a script.
type allocation struct {
	*slurmnode.Client
	id     string
	number uint64
	spec   *pb.JobSpec
}

// allocate submits a job without a script, and waits until the job runs. A signal cancels the job.
func (c *command) allocate(ctx context.Context, defaultName string, signals <-chan os.Signal) (*allocation, error) {
	v := slurm.Merge(slurm.Values{"job-name": defaultName}, c.options)
	for _, name := range []string{"output", "error", "input"} {
		delete(v, name) // these options concern the step
	}
	spec, err := c.buildSpec(ctx, v, "")
	var resp *pb.SubmitJobResponse
	if err == nil {
		resp, err = c.submit(ctx, v, spec, nil)
	}
	if err != nil {
		//lint:ignore ST1005 Slurm's words
		return nil, fmt.Errorf("Unable to allocate resources: %w", err)
	}
	a := &allocation{id: resp.JobId, number: resp.JobNumber, spec: spec}
	view, err := c.awaitStart(ctx, a, signals)
	if err == nil {
		a.Client, err = c.connectToJob(ctx, view)
	}
	if err != nil {
		c.stopAllocation(ctx, a)
		return nil, err
	}
	return a, nil
}

func (c *command) stopAllocation(ctx context.Context, a *allocation) {
	if _, err := call(ctx, c, (*client.Client).StopJob, &pb.StopJobRequest{JobId: a.id}); err != nil {
		c.printError(fmt.Errorf("cannot cancel job %d: %w", a.number, err))
	}
}

// own keeps the job alive. The returned function ends the job with an exit code.
func (c *command) own(ctx context.Context, a *allocation) (release func(code int)) {
	end := a.Own(ctx)
	return func(code int) {
		if !end(code) {
			c.stopAllocation(ctx, a)
		}
	}
}

func (c *command) awaitStart(ctx context.Context, a *allocation, signals <-chan os.Signal) (*pb.JobView, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	views, ended := make(chan *pb.JobView), make(chan error, 1)
	go func() {
		ended <- c.cluster.WatchJob(ctx, a.id, func(v *pb.JobView) error {
			select {
			case views <- v:
			case <-ctx.Done():
			}
			return ctx.Err()
		})
	}()
	var giveUp <-chan time.Time
	if c.options.Has("immediate") {
		seconds, _ := strconv.Atoi(c.options["immediate"])
		giveUp = time.After(max(time.Duration(seconds)*time.Second, queuedNoticeDelay))
	}
	var last *pb.JobView
	isPending := func() bool { return last.GetJob().GetState() == pb.JobState_JOB_STATE_PENDING }
	for notice, waited := time.After(queuedNoticeDelay), false; ; {
		select {
		case last = <-views:
			if last.Job.State == pb.JobState_JOB_STATE_RUNNING && last.Attempt.GetRunningMs() > 0 {
				if waited {
					c.notef("job %d has been allocated resources", a.number)
				}
				return last, nil
			}
		case <-notice:
			if waited = isPending(); waited {
				c.notef("job %d queued and waiting for resources", a.number)
			}
		case <-giveUp:
			if isPending() {
				//lint:ignore ST1005 Slurm's words
				return nil, fmt.Errorf("Unable to allocate resources: %w", slurm.ErrBusy)
			}
		case err := <-ended:
			//lint:ignore ST1005 Slurm's words
			return nil, errors.Join(fmt.Errorf("Job allocation %d has been revoked: %s", a.number, last.GetJob().GetReason()), err)
		case sig := <-signals:
			if sig != syscall.SIGWINCH {
				//lint:ignore ST1005 Slurm's words
				return nil, fmt.Errorf("Job allocation %d has been revoked", a.number)
			}
		}
	}
}

// isOwnJob reports whether this process runs in the job with the given number.
func (c *command) isOwnJob(number string) bool {
	return strings.HasPrefix(c.env[slurmnode.EnvJob], number+" ")
}

// connectToNumber returns a client for the running Slurm job with the given number. isForeign is
// true if this process runs outside the job, and another user owns the job or wrote its script.
func (c *command) connectToNumber(ctx context.Context, number string) (job *slurmnode.Client, isForeign bool, err error) {
	if c.isOwnJob(number) {
		job, err = slurmnode.LocalClient()
		return job, false, err
	}
	view, err := call(ctx, c, (*client.Client).GetJob, &pb.GetJobRequest{JobId: number})
	if err != nil {
		//lint:ignore ST1005 Slurm's words
		return nil, false, fmt.Errorf("Unable to confirm allocation for job %s: %w", number, err)
	}
	caller, err := c.callerID(ctx)
	if err != nil {
		return nil, false, err
	}
	isForeign = view.Job.User != caller || view.Job.OtherAuthor || view.Job.Limit.GetOtherAuthor()
	job, err = c.connectToJob(ctx, view)
	return job, isForeign, err
}

// connectToJob returns a client for a running Slurm job. Outside the job, the client connects through
// the servers.
func (c *command) connectToJob(ctx context.Context, view *pb.JobView) (*slurmnode.Client, error) {
	job := view.Job
	switch {
	case c.isOwnJob(strconv.FormatUint(job.Number, 10)):
		return slurmnode.LocalClient()
	case job.Spec.Slurm == nil:
		return nil, fmt.Errorf("job %s was not submitted with a Slurm command; use: llmos exec %[1]s", job.Id)
	case job.State != pb.JobState_JOB_STATE_RUNNING || len(view.Allocations) == 0:
		return nil, fmt.Errorf("job %d is not running", job.Number)
	}
	key, err := c.readAttemptKey(ctx, job.Id)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to job %d: %w", job.Number, err)
	}
	return slurmnode.NewClient(func(ctx context.Context, rank int, _ string) (net.Conn, error) {
		if rank >= len(view.Allocations) {
			return nil, fmt.Errorf("job %d has lost a node", job.Number)
		}
		tunnel := &taskattach.Tunnel{Start: &pb.ForwardStart{JobId: job.Id, Rank: int32(rank), Port: slurm.StepPort(view.Allocations[rank])}, OnStatus: func(string) {},
			OpenStream: func(ctx context.Context) (pb.ClusterService_ForwardClient, error) { return c.cluster.Forward(ctx) }}
		local, remote := net.Pipe()
		go func() {
			defer remote.Close()
			_ = tunnel.ForwardConn(context.WithoutCancel(ctx), pipeEnd{remote}) // the reader of local sees the failure
		}()
		return local, nil
	}, key)
}

// pipeEnd is a connection whose directions close together.
type pipeEnd struct{ net.Conn }

func (p pipeEnd) CloseWrite() error { return p.Close() }

// readAttemptKey reads the key with which the job's nodes authenticate their clients.
func (c *command) readAttemptKey(ctx context.Context, id string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	stream, err := c.cluster.Exec(ctx)
	if err == nil {
		err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: id, Command: []string{"/bin/sh", "-c", `cat "$LLMOS_ATTEMPT_KEY_FILE"`}}}})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	const maxKeyBytes = 1024
	for key := ""; len(key) < maxKeyBytes; {
		out, err := stream.Recv()
		if err != nil {
			return "", fault.Crossed(err, false)
		}
		if key += string(out.GetStdout()); out.GetEnd() != nil {
			return key, nil
		}
	}
	return "", errors.New("the job's key is too long")
}
