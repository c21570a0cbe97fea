package jobsubmit

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/submit"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file submits jobs from inside a task. A task has no credentials, so the CLI uses the task
// socket that the agent provides.
//
// `llmos run` uses the socket's HTTP API. Other commands and
// `llmos run --follow` use gRPC through the agent; see task_grpc.go.

const (
	taskJobPollInterval  = time.Second // while waiting for a job to finish
	maxTaskResponseBytes = 64 << 20    // the description of a working directory lists every uploaded file
	maxExitCode          = 255
)

// TaskSubmitRequest holds the jobs and options of a submission through the task socket.
type TaskSubmitRequest struct {
	Specs     []*pb.JobSpec
	Needs     [][]int // per spec, the index in Specs of each `after` job, or -1
	RequestID string  // idempotency key
	Digests   submit.RequestDigests
	Wait      bool // wait until all jobs have finished
	JSON      bool
	Timeout   time.Duration // per request
	Out       io.Writer
	Warn      func(warnings []string)
}

// SubmitViaTaskSocket submits the jobs in order and prints their IDs. If o.Wait is set, it returns
// the exit code of the first job that failed.
func SubmitViaTaskSocket(ctx context.Context, socket string, o TaskSubmitRequest) (code int32, err error) {
	c := newTaskSocketClient(socket)
	defer c.CloseIdleConnections()
	ids := make([]string, len(o.Specs))
	for i, spec := range o.Specs {
		for k, need := range o.Needs[i] {
			if need >= 0 && len(o.Specs) > 1 {
				spec.After[k].Job = ids[need]
			}
		}
		body, err := proto.Marshal(spec)
		if err != nil {
			return 0, err
		}
		submitted := &pb.SubmitForTaskResponse{}
		key := http.Header{"Content-Type": {"application/protobuf"}, "Idempotency-Key": {submit.JobRequestID(o.RequestID, i, true)}}
		for _, digest := range o.Digests[spec] {
			key.Add("Llmos-Request-Digest", hex.EncodeToString(digest))
		}
		if err := o.callAgent(ctx, c, http.MethodPost, "/v1/jobs", key, body, submitted); err != nil {
			return 0, err
		}
		o.Warn(submitted.Warnings)
		ids[i] = submitted.JobId
		line := []byte(submitted.JobId)
		if o.JSON {
			if line, err = (protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}).Marshal(submitted); err != nil {
				return 0, err
			}
		}
		if _, err := fmt.Fprintf(o.Out, "%s\n", line); err != nil {
			return 0, err
		}
	}
	for _, id := range ids {
		if !o.Wait {
			break
		}
		ended, err := o.pollUntilJobEnds(ctx, c, id)
		if err != nil {
			return 0, err
		}
		if code == 0 && ended.State != pb.JobState_JOB_STATE_SUCCEEDED {
			if code = ended.ExitCode; code <= 0 || code > maxExitCode {
				code = 1
			}
		}
	}
	return code, nil
}

func newTaskSocketClient(socket string) *http.Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return clibase.DialTaskSocket(ctx, socket) }
	return &http.Client{Transport: &http.Transport{DialContext: dial}}
}

// workdirDescriber returns the value of submit.Cluster.DescribeWorkdir, which is nil outside a task.
func workdirDescriber(a *clibase.App, timeout time.Duration) func(context.Context) (*pb.TaskWorkdir, error) {
	socket, isSet := a.LookupEnv("LLMOS_API")
	if !isSet || socket == "" {
		return nil
	}
	return func(ctx context.Context) (*pb.TaskWorkdir, error) {
		c := newTaskSocketClient(socket)
		defer c.CloseIdleConnections()
		described := &pb.TaskWorkdir{}
		err := TaskSubmitRequest{Timeout: timeout}.callAgent(ctx, c, http.MethodGet, "/v1/workdir", nil, nil, described)
		return described, err
	}
}

// ClearPrivateWorkdirs clears each working directory that equals the submitting task's private home
// directory. Other tasks cannot access that directory, so the new jobs use their own.
func ClearPrivateWorkdirs(home string, specs []*pb.JobSpec) {
	for _, spec := range specs {
		for _, r := range subjobs.Roles(spec) {
			if isSameFile(r.Workdir, home) {
				r.Workdir = ""
			}
		}
	}
}

// isSameFile reports whether two paths refer to the same file or directory.
func isSameFile(a, b string) bool {
	at, errA := os.Stat(a)
	bt, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(at, bt)
}

// pollUntilJobEnds polls a job until the job has finished.
func (r TaskSubmitRequest) pollUntilJobEnds(ctx context.Context, c *http.Client, id string) (*pb.GetForTaskResponse, error) {
	tick := time.NewTicker(taskJobPollInterval)
	defer tick.Stop()
	for {
		job := &pb.GetForTaskResponse{}
		err := r.callAgent(ctx, c, http.MethodGet, "/v1/jobs/"+id, nil, nil, job)
		if client.Finished(job.State) || err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			return job, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (r TaskSubmitRequest) callAgent(ctx context.Context, c *http.Client, method, path string, header http.Header, body []byte, answer proto.Message) error {
	ctx, done := context.WithTimeout(ctx, r.Timeout)
	defer done()
	req, err := http.NewRequestWithContext(ctx, method, "http://llmos"+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if header != nil {
		req.Header = header
	}
	resp, err := c.Do(req)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot reach this node's agent: %w", err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxTaskResponseBytes))
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot read the response from this node's agent: %w", err)
	}
	lenient := protojson.UnmarshalOptions{DiscardUnknown: true}
	if resp.StatusCode == http.StatusOK {
		return lenient.Unmarshal(text, answer)
	}
	var errorBody struct{ Error json.RawMessage }
	refused := &pb.Fault{}
	if err := errors.Join(json.Unmarshal(text, &errorBody), lenient.Unmarshal(errorBody.Error, refused)); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "this node's agent responded with HTTP status %s", resp.Status)
	}
	return fault.Of(refused)
}
