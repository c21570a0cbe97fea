package client

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// maxConcurrentFollows limits how many jobs of an array are followed at once.
const maxConcurrentFollows = 64

// ReadCopies reads the logs of the selected jobs of an array. It calls fn with each chunk and the
// job's array index, and with a nil chunk after a job's last chunk.
//
// Finished jobs are read one at a time, in index order. If req.Follow is set, unfinished jobs are
// followed concurrently, and ReadCopies returns when all have finished.
//
// Calls of fn are serialized, and an error from fn stops the read. A log that is not found does not
// stop the read, and is reported as an error at the end.
func (c *Client) ReadCopies(ctx context.Context, array string, which indices.Set, req *pb.ReadLogsRequest, fn func(index int32, chunk *pb.LogChunk) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &arrayLogReader{c: c, req: req, fn: fn, cancel: cancel}
	slots := make(chan struct{}, maxConcurrentFollows)
	var following sync.WaitGroup
	for n := range which.All() {
		id := fmt.Sprintf("%s_%d", array, n)
		if req.GetFollow() && !c.isJobFinished(ctx, id) {
			select {
			case slots <- struct{}{}:
				following.Go(func() {
					r.readArrayTask(ctx, id, n, true)
					<-slots
				})
			case <-ctx.Done():
			}
		} else {
			r.readArrayTask(ctx, id, n, false)
		}
		if ctx.Err() != nil {
			break
		}
	}
	following.Wait()
	return r.finalError(ctx)
}

// isJobFinished reports whether a job has finished. It returns false if the lookup fails.
func (c *Client) isJobFinished(ctx context.Context, id string) bool {
	v, err := c.FindJob(ctx, id)
	return err == nil && Finished(v.GetJob().GetState())
}

// arrayLogReader holds the state of one ReadCopies call.
type arrayLogReader struct {
	c      *Client
	req    *pb.ReadLogsRequest
	cancel context.CancelFunc

	mu            sync.Mutex // also held while fn runs
	fn            func(int32, *pb.LogChunk) error
	callbackErr   error // returned by fn
	firstReadErr  error // from the first job whose log could not be read
	otherFailures int   // number of further unreadable logs
}

// readArrayTask passes the log of one array job to fn.
func (r *arrayLogReader) readArrayTask(ctx context.Context, id string, n int32, follow bool) {
	req := proto.CloneOf(r.req)
	req.JobId, req.Follow = id, follow
	err := r.c.ReadLogs(ctx, req, func(chunk *pb.LogChunk) error { return r.deliver(n, chunk) })
	if r.deliver(n, nil) != nil || ctx.Err() != nil || err == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.firstReadErr == nil {
		r.firstReadErr = err
	} else {
		r.otherFailures++
	}
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND { // the remaining jobs would fail the same way
		r.cancel()
	}
}

// deliver calls fn. If fn returns an error, deliver cancels all reads.
func (r *arrayLogReader) deliver(n int32, chunk *pb.LogChunk) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.callbackErr == nil {
		if r.callbackErr = r.fn(n, chunk); r.callbackErr != nil {
			r.cancel()
		}
	}
	return r.callbackErr
}

func (r *arrayLogReader) finalError(ctx context.Context) error {
	switch {
	case r.callbackErr != nil:
		return r.callbackErr
	case r.firstReadErr == nil:
		return ctx.Err()
	case r.otherFailures == 0:
		return r.firstReadErr
	}
	f := fault.From(r.firstReadErr)
	f.Fault.Message += fmt.Sprintf("; the logs of %s also could not be read", humanize.Plural(r.otherFailures, "more array job"))
	return f
}
