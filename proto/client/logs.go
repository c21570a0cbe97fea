package client

import (
	"context"
	"errors"
	"io"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ReadLogs passes the log of one rank of a job, or of all ranks if req.Rank is -1, to fn. If
// req.Follow is set, it returns when the job has finished. A chunk with a Note has no data and
// carries a message about the log, such as why an attempt ended.
//
// If a connection breaks, ReadLogs resumes on another server. fn receives each retained byte of a
// task exactly once and in order. Calls of fn are serialized. An error from fn stops the read and
// is returned unchanged. An unreadable part, such as the log of an unreachable node, is reported as
// an error after all readable parts.
func (c *Client) ReadLogs(ctx context.Context, req *pb.ReadLogsRequest, fn func(*pb.LogChunk) error) error {
	view, err := c.FindJob(ctx, req.GetJobId())
	if err != nil {
		return err
	}
	r := &logReader{fn: fn, cursors: make(map[int32]logCursor), req: proto.CloneOf(req)}
	r.req.JobId = view.GetJob().GetId() // a newer job could take the name
	r.req.Index = view.GetIndex()       // the serving replica may lag behind this index
	for _, role := range view.GetJob().GetSpec().GetRoles() {
		r.worldSize += role.Count
	}
	err = c.withRetry(ctx, retryPolicies[pb.ClusterService_ReadLogs_FullMethodName], r.run)
	if r.callbackErr != nil {
		return r.callbackErr
	}
	return err
}

// FindJob returns the job with the given ID or name, even if the cluster has no leader. An ID is
// looked up on any server. A name is looked up on the leader if there is one, and otherwise on any
// server. The result may be stale.
func (c *Client) FindJob(ctx context.Context, job string) (*pb.JobView, error) {
	local, localErr := c.GetJob(ctx, &pb.GetJobRequest{JobId: job, Stale: true}, DiscardNotices())
	if localErr == nil && local.GetJob().GetId() == job {
		return local, nil
	}
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: job})
	if err != nil && localErr == nil && fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
		return local, nil
	}
	return view, err
}

// logCursor is the read position in one rank's log.
type logCursor struct {
	epoch uint64
	next  int64 // offset of the next byte to deliver
	ended bool  // the task's final chunk was delivered
}

// logReader holds the state of one ReadLogs call across reconnects.
type logReader struct {
	req       *pb.ReadLogsRequest
	worldSize int32

	mu          sync.Mutex // also held while fn runs
	fn          func(*pb.LogChunk) error
	cursors     map[int32]logCursor
	firstEpoch  uint64 // of the first chunk; used to resume ranks without a cursor
	callbackErr error  // returned by fn
	seenNotes   map[string]bool
}

// run reads the remaining logs over one connection.
func (r *logReader) run(ctx context.Context, conn *grpc.ClientConn) (progress bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	before := r.progressMarker()
	requests := r.remainingRequests()
	if !r.req.Follow {
		err = r.readSequentially(ctx, conn, requests)
	} else {
		err = r.readConcurrently(ctx, cancel, conn, requests)
	}
	r.mu.Lock()
	stopped := r.callbackErr != nil
	r.mu.Unlock()
	if stopped {
		return true, nil
	}
	return r.progressMarker() != before, err
}

// remainingRequests returns the requests that fetch the undelivered logs. Initially that is the
// caller's request. After a reconnect it is one request per rank, starting at the rank's cursor.
// With more than maxPerRankStreams ranks, a single request rereads everything and deliverChunk
// drops the duplicates.
func (r *logReader) remainingRequests() []*pb.ReadLogsRequest {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.cursors) == 0 {
		return []*pb.ReadLogsRequest{r.req}
	}
	if r.req.Rank >= 0 {
		return []*pb.ReadLogsRequest{r.resumeRequest(r.req.Rank)}
	}
	if r.worldSize > maxPerRankStreams {
		all := proto.CloneOf(r.req)
		all.Epoch, all.TailLines, all.Offsets = r.firstEpoch, 0, nil
		return []*pb.ReadLogsRequest{all}
	}
	var requests []*pb.ReadLogsRequest
	for rank := range r.worldSize {
		requests = append(requests, r.resumeRequest(rank))
	}
	return requests
}

// resumeRequest returns the request for the rest of one rank's log. The caller must hold mu.
func (r *logReader) resumeRequest(rank int32) *pb.ReadLogsRequest {
	req := proto.CloneOf(r.req)
	req.Rank = rank
	if at, seen := r.cursors[rank]; seen {
		req.Epoch, req.Offset, req.TailLines, req.Offsets = at.epoch, at.next, 0, nil
	} else if req.Epoch == 0 {
		req.Epoch = r.firstEpoch
	}
	return req
}

func (r *logReader) readSequentially(ctx context.Context, conn *grpc.ClientConn, requests []*pb.ReadLogsRequest) error {
	var missing error
	for _, req := range requests {
		err := r.readStream(ctx, conn, req)
		if err != nil && isTransient(fault.Kind(fault.Crossed(err, false))) {
			return err
		}
		if err != nil && missing == nil {
			missing = err
		}
		if r.hasStopped() {
			return nil
		}
	}
	return missing
}

// readConcurrently follows all requests in parallel. A broken connection cancels all streams.
func (r *logReader) readConcurrently(ctx context.Context, cancel context.CancelFunc, conn *grpc.ClientConn, requests []*pb.ReadLogsRequest) error {
	ends := make(chan error, len(requests))
	for _, req := range requests {
		go func() { ends <- r.readStream(ctx, conn, req) }()
	}
	var cut, missing error
	for range requests {
		err := <-ends
		switch {
		case r.hasStopped():
			cancel()
		case err == nil:
		case isTransient(fault.Kind(fault.Crossed(err, false))):
			if cut == nil {
				cut = err
			}
			cancel()
		case missing == nil:
			missing = err
		}
	}
	if cut != nil {
		return cut
	}
	return missing
}

// readStream reads one stream to the end.
func (r *logReader) readStream(ctx context.Context, conn *grpc.ClientConn, req *pb.ReadLogsRequest) error {
	stream, err := pb.NewClusterServiceClient(conn).ReadLogs(ctx, req)
	if err != nil {
		return err
	}
	for {
		chunk, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if !r.deliverChunk(chunk) {
			return nil
		}
	}
}

// deliverChunk passes the undelivered part of chunk to fn. It returns false if fn has returned an
// error.
func (r *logReader) deliverChunk(chunk *pb.LogChunk) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.callbackErr != nil {
		return false
	}
	if chunk.Note != "" {
		return r.deliverNote(chunk)
	}
	epoch := TaskEpoch(chunk.GetTaskId())
	at, seen := r.cursors[chunk.GetRank()]
	if !seen || epoch > at.epoch {
		at = logCursor{epoch: epoch}
	} else if epoch < at.epoch {
		return true
	}
	if old := at.next - chunk.GetOffset(); old > 0 {
		old = min(old, int64(len(chunk.Data)))
		chunk.Data, chunk.Offset = chunk.Data[old:], chunk.Offset+old
	}
	if len(chunk.Data) == 0 && (!chunk.End || at.ended) {
		return true
	}
	at.next = chunk.Offset + int64(len(chunk.Data))
	at.ended = at.ended || chunk.End
	if len(r.cursors) == 0 {
		r.firstEpoch = epoch
	}
	r.cursors[chunk.GetRank()] = at
	if err := r.fn(chunk); err != nil {
		r.callbackErr = err
		return false
	}
	return true
}

// deliverNote passes a note to fn unless the note was already delivered. After a reconnect, every
// rank's stream repeats the notes. The caller must hold mu.
func (r *logReader) deliverNote(chunk *pb.LogChunk) bool {
	const maxNotes = 4096
	if r.seenNotes[chunk.Note] || len(r.seenNotes) >= maxNotes {
		return true
	}
	if r.seenNotes == nil {
		r.seenNotes = map[string]bool{}
	}
	r.seenNotes[chunk.Note] = true
	r.callbackErr = r.fn(chunk)
	return r.callbackErr == nil
}

func (r *logReader) hasStopped() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.callbackErr != nil
}

// progressMarker returns a value that changes whenever a cursor advances.
func (r *logReader) progressMarker() (sum uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range r.cursors {
		sum += at.epoch<<32 + uint64(at.next)
		if at.ended {
			sum++
		}
	}
	return sum
}

// TaskEpoch returns the epoch in a task ID of the form <job>.e<epoch>.r<rank>, or 0 if the ID has
// another form.
func TaskEpoch(id string) uint64 {
	head, _, ok := strings.CutLast(id, ".r")
	if !ok {
		return 0
	}
	_, digits, ok := strings.CutLast(head, ".e")
	if !ok {
		return 0
	}
	epoch, err := strconv.ParseUint(digits, 10, 64)
	if err != nil {
		return 0
	}
	return epoch
}
