package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"pgregory.net/rapid"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestWatchJobResumesAfterStreamBreaks breaks the stream in several ways. The client must resume by
// job ID from the last index until the job finishes.
func TestWatchJobResumesAfterStreamBreaks(t *testing.T) {
	view := func(index uint64, s pb.JobState) *pb.JobView {
		return &pb.JobView{Index: index, Job: &pb.Job{Id: "x-1", State: s}}
	}
	const running, done = pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_SUCCEEDED
	var requests []string
	f, r := &fakeServer{}, newFakeNetwork(t)
	f.addr = "a"
	f.watch = func(req *pb.WatchJobRequest, s grpc.ServerStreamingServer[pb.JobView]) error {
		requests = append(requests, fmt.Sprintf("%s after %d", req.JobId, req.AfterIndex))
		switch len(requests) {
		case 1:
			return errors.Join(s.Send(view(3, running)), s.Send(view(5, running)), errorOfKind(kindNotLeader))
		case 2:
			return nil // end the stream before the job finishes
		case 3:
			err := s.Send(view(9, running))
			<-s.Context().Done() // block until the client's callback cuts the connection
			return err
		}
		return s.Send(view(12, done))
	}
	r.startServer(f)
	c, _ := r.newClient("a")
	var got []uint64
	err := c.WatchJob(testContext(t), "x", func(v *pb.JobView) error {
		if got = append(got, v.Index); v.Index == 9 {
			r.closeConnections()
		}
		return nil
	})
	if err != nil || !slices.Equal(got, []uint64{3, 5, 9, 12}) {
		t.Errorf("WatchJob() delivered the indexes %v and returned %v, want [3 5 9 12] and nil", got, err)
	}
	if want := []string{"x after 0", "x-1 after 5", "x-1 after 5", "x-1 after 9"}; !slices.Equal(requests, want) {
		t.Errorf("WatchJob() sent the requests %q, want %q", requests, want)
	}
}

func TestWatchJobStopsOnPermanentErrors(t *testing.T) {
	mine := fault.New(kindUnavailable, "fn has had enough")
	f := &fakeServer{watch: func(_ *pb.WatchJobRequest, s grpc.ServerStreamingServer[pb.JobView]) error {
		return s.Send(&pb.JobView{Index: 1, Job: &pb.Job{Id: "x-1"}})
	}}
	c, _ := newFakeNetwork(t, f).newClient("server-0")
	if err := c.WatchJob(testContext(t), "x", func(*pb.JobView) error { return mine }); err != error(mine) {
		t.Errorf("WatchJob() returned %v, want the callback's error unchanged", err)
	}
	ctx, cancel := context.WithCancel(testContext(t))
	err := c.WatchJob(ctx, "x", func(*pb.JobView) error { cancel(); return nil })
	if !errors.Is(err, context.Canceled) {
		t.Errorf("WatchJob() with a canceled context returned %v, want context.Canceled", err)
	}
	f.watch = func(*pb.WatchJobRequest, grpc.ServerStreamingServer[pb.JobView]) error {
		return errorOfKind(pb.ErrorKind_ERROR_KIND_NOT_FOUND)
	}
	if err := c.WatchJob(testContext(t), "x", nil); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("WatchJob() of a missing job returned %v, want a NOT_FOUND error", err)
	}
}

// fakeLogServer is a fake log server for one job. It streams the output of each rank and attempt as
// a real server does, but can break a stream after a number of chunks.
type fakeLogServer struct {
	output [][]string // indexed by attempt minus 1, then by rank
	chunk  int        // chunk size in bytes
	cuts   []int      // number of chunks after which each successive stream breaks

	mu       sync.Mutex
	streams  int
	requests []*pb.ReadLogsRequest
}

func (l *fakeLogServer) rankCount() int32 { return int32(len(l.output[0])) }

func (l *fakeLogServer) getJob(context.Context, *pb.GetJobRequest) (*pb.JobView, error) {
	return &pb.JobView{Job: &pb.Job{Id: "x-1", Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Count: l.rankCount()}}}}}, nil
}

func (l *fakeLogServer) readLogs(req *pb.ReadLogsRequest, s grpc.ServerStreamingServer[pb.LogChunk]) error {
	l.mu.Lock()
	left := -1
	if l.streams < len(l.cuts) {
		left = l.cuts[l.streams]
	}
	l.streams++
	l.requests = append(l.requests, req)
	l.mu.Unlock()
	if req.JobId != "x-1" || req.Rank < 0 && req.Offset > 0 {
		return errorOfKind(pb.ErrorKind_ERROR_KIND_INVALID)
	}
	epoch := max(1, int(req.Epoch))
	last := epoch
	if req.Follow {
		last = len(l.output)
	}
	offset := int(req.Offset)
	for ; epoch <= last; epoch++ {
		for rank, text := range l.output[epoch-1] {
			if req.Rank >= 0 && req.Rank != int32(rank) {
				continue
			}
			for at := min(offset, len(text)); at <= len(text); at += l.chunk {
				if left == 0 {
					return errorOfKind(kindUnavailable)
				}
				left--
				end := min(at+l.chunk, len(text))
				c := &pb.LogChunk{TaskId: fmt.Sprintf("x-1.e%d.r%d", epoch, rank), Rank: int32(rank),
					Data: []byte(text[at:end]), Offset: int64(at), End: end == len(text)}
				if err := s.Send(c); err != nil {
					return err
				}
			}
		}
		offset = 0
	}
	return nil
}

// TestReadLogsResumesWithoutGapsOrDuplicates breaks the log streams at random points. Each rank's
// bytes must arrive exactly once and in order. In follow mode, that includes later attempts.
func TestReadLogsResumesWithoutGapsOrDuplicates(t *testing.T) {
	var now atomic.Pointer[fakeLogServer] // The pointer is atomic because the server may still be serving an abandoned stream.
	c, _ := newFakeNetwork(t, &fakeServer{
		get: func(ctx context.Context, r *pb.GetJobRequest) (*pb.JobView, error) { return now.Load().getJob(ctx, r) },
		logs: func(r *pb.ReadLogsRequest, s grpc.ServerStreamingServer[pb.LogChunk]) error {
			return now.Load().readLogs(r, s)
		},
	}).newClient("server-0")
	rapid.Check(t, func(t *rapid.T) {
		world := rapid.IntRange(1, 5).Draw(t, "world")
		if rapid.IntRange(0, 9).Draw(t, "huge") == 0 {
			world = 70 // The client does not track resume offsets individually for this many ranks.
		}
		store := &fakeLogServer{chunk: rapid.IntRange(1, 7).Draw(t, "chunk"), cuts: rapid.SliceOfN(rapid.IntRange(0, 9), 0, 6).Draw(t, "cuts")}
		for range rapid.IntRange(1, 3).Draw(t, "attempts") {
			store.output = append(store.output, rapid.SliceOfN(rapid.StringMatching(`[a-z]{0,20}`), world, world).Draw(t, "output"))
		}
		follow, one := rapid.Bool().Draw(t, "follow"), rapid.Bool().Draw(t, "one rank")
		now.Store(store)
		req := &pb.ReadLogsRequest{JobId: "x", Rank: -1, Follow: follow}
		if one {
			req.Rank = 0
		}
		got := make(map[string]*bytes.Buffer)
		err := c.ReadLogs(context.Background(), req, func(chunk *pb.LogChunk) error {
			b := got[chunk.TaskId]
			if b == nil {
				b = &bytes.Buffer{}
				got[chunk.TaskId] = b
			}
			if int64(b.Len()) != chunk.Offset {
				t.Errorf("ReadLogs() delivered a chunk of task %s at offset %d, want offset %d", chunk.TaskId, chunk.Offset, b.Len())
			}
			b.Write(chunk.Data)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		for e, ranks := range store.output {
			for rank, want := range ranks {
				if one && rank > 0 || !follow && e > 0 {
					continue
				}
				text := ""
				if b := got[fmt.Sprintf("x-1.e%d.r%d", e+1, rank)]; b != nil {
					text = b.String()
				}
				if text != want {
					t.Errorf("ReadLogs() output of attempt %d, rank %d = %q, want %q", e+1, rank, text, want)
				}
			}
		}
	})
}

// TestReadLogsReturnsErrorAfterPartialData checks that the client delivers the available log data
// before it returns a permanent error.
func TestReadLogsReturnsErrorAfterPartialData(t *testing.T) {
	store := &fakeLogServer{chunk: 4, output: [][]string{{"abcdef"}}}
	f := &fakeServer{get: store.getJob, logs: func(req *pb.ReadLogsRequest, s grpc.ServerStreamingServer[pb.LogChunk]) error {
		return errors.Join(store.readLogs(req, s), errorOfKind(pb.ErrorKind_ERROR_KIND_NOT_FOUND))
	}}
	c, _ := newFakeNetwork(t, f).newClient("server-0")
	text := ""
	err := c.ReadLogs(testContext(t), &pb.ReadLogsRequest{JobId: "x", Rank: -1}, func(c *pb.LogChunk) error {
		text += string(c.Data)
		return nil
	})
	if text != "abcdef" || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("ReadLogs() delivered %q and returned %v, want \"abcdef\" and a NOT_FOUND error", text, err)
	}
	mine := errors.New("enough")
	if err := c.ReadLogs(testContext(t), &pb.ReadLogsRequest{JobId: "x"}, func(*pb.LogChunk) error { return mine }); err != mine {
		t.Errorf("ReadLogs() returned %v, want the callback's error unchanged", err)
	}
}

func TestFinishedIsTrueOnlyForTerminalStates(t *testing.T) {
	for s, name := range pb.JobState_name {
		want := s >= int32(pb.JobState_JOB_STATE_SUCCEEDED) && s <= int32(pb.JobState_JOB_STATE_CANCELLED)
		if client.Finished(pb.JobState(s)) != want {
			t.Errorf("Finished(%s) = %v, want %v", name, !want, want)
		}
	}
}
