package web

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func newJobView(index uint64) *pb.JobView {
	return &pb.JobView{Job: &pb.Job{Id: "train-1"}, Index: index}
}

// newServiceWithJobChanges returns a fake cluster in which each WatchJob call sends one job change
// and then fails as if the leader had changed. The last change finishes the job.
func newServiceWithJobChanges(t *testing.T, changes ...uint64) *fakeClusterService {
	call := 0
	return &fakeClusterService{watch: func(req *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		if call > 0 && (req.JobId != "train-1" || req.AfterIndex != changes[call-1]) {
			t.Errorf("WatchJob() call %d requested job %s after index %d, want train-1 after %d", call, req.JobId, req.AfterIndex, changes[call-1])
		}
		if err := stream.Send(newJobView(changes[call])); err != nil {
			return err
		}
		if call++; call == len(changes) {
			return nil
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server s-1 does not lead the cluster")
	}}
}

func TestWatchResumesAfterLeaderChange(t *testing.T) {
	w := serveRequest(newTestHandler(newServiceWithJobChanges(t, 5, 9, 12)), newUserRequest("GET", "/api/v1/jobs/train:watch", ""))
	lines := strings.Split(strings.TrimSpace(w.Body.String()), "\n")
	if w.Code != 200 || w.Header().Get("Content-Type") != contentTypeJSONLines || len(lines) != 3 {
		t.Fatalf("GET :watch returned status %d and headers %v, want 200 and 3 JSON lines:\n%s", w.Code, w.Header(), w.Body)
	}
	for i, index := range []string{`"index":"5"`, `"index":"9"`, `"index":"12"`} {
		if !strings.Contains(lines[i], index) {
			t.Errorf("line %d of the watch stream = %s, want it to contain %s", i, lines[i], index)
		}
	}
}

func TestWatchStreamsServerSentEvents(t *testing.T) {
	w := serveRequest(newTestHandler(newServiceWithJobChanges(t, 5, 9)), newUserRequest("GET", "/api/v1/jobs/train:watch", "", "Accept: text/event-stream"))
	events := strings.Split(strings.TrimSpace(w.Body.String()), "\n\n")
	if w.Code != 200 || len(events) != 2 || !strings.HasPrefix(events[0], "retry: 250\nid: 5\ndata: {") || !strings.HasPrefix(events[1], "id: 9\ndata: {") {
		t.Fatalf("GET :watch returned status %d, want 200 and two server-sent events with IDs 5 and 9:\n%s", w.Code, w.Body)
	}
}

// TestWatchResumesFromLastEventID simulates a browser that reconnects with the ID of the last event
// that it received.
func TestWatchResumesFromLastEventID(t *testing.T) {
	c := &fakeClusterService{watch: func(req *pb.WatchJobRequest, _ grpc.ServerStreamingServer[pb.JobView]) error {
		if req.AfterIndex != 9 {
			t.Errorf("WatchJob() received AfterIndex %d, want 9", req.AfterIndex)
		}
		return nil // The job has finished, and its last change was at index 9.
	}}
	handler := newTestHandler(c)
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch", "", "Accept: text/event-stream", "Last-Event-ID: 9")); w.Code != http.StatusNoContent {
		t.Errorf("GET :watch with the final Last-Event-ID returned status %d and %s, want 204 so that the browser stops reconnecting", w.Code, w.Body)
	}
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch?after_index=9", "")); w.Code != 200 || w.Body.Len() > 0 {
		t.Errorf("GET :watch after the final index returned status %d and %s, want 200 and an empty body", w.Code, w.Body)
	}
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch", "", "Last-Event-ID: x")); w.Code != 400 {
		t.Errorf("GET :watch with an invalid Last-Event-ID returned status %d, want 400", w.Code)
	}
}

// TestStreamErrorIsSentAsStatusOrLastLine checks that an error before the first line sets the HTTP
// status, and that a later error is sent as the last line of the stream.
func TestStreamErrorIsSentAsStatusOrLastLine(t *testing.T) {
	gone := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the access of bob was revoked")
	for _, c := range []struct {
		accept string
		views  int
		status int
		want   string
	}{
		{"", 0, 403, `{"error":{"kind":"ERROR_KIND_DENIED","message":"the access of bob was revoked"`},
		{"", 1, 200, `{"error":{"kind":"ERROR_KIND_DENIED","message":"the access of bob was revoked"`},
		{contentTypeEventStream, 1, 200, "event: error\ndata: {\"error\":{\"kind\":\"ERROR_KIND_DENIED\""},
	} {
		w := serveRequest(newTestHandler(&fakeClusterService{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
			for range c.views {
				if err := stream.Send(newJobView(1)); err != nil {
					return err
				}
			}
			return gone
		}}), newUserRequest("GET", "/api/v1/jobs/train:watch", "", "Accept: "+c.accept))
		if w.Code != c.status || strings.Count(w.Body.String(), c.want) != 1 || !strings.HasSuffix(strings.TrimSpace(w.Body.String()), "}}") {
			t.Errorf("case %+v: GET :watch returned status %d and %s, want status %d and a body that ends with one error %q", c, w.Code, w.Body, c.status, c.want)
		}
	}
}

func TestConcurrentStreamsAreLimited(t *testing.T) {
	started := make(chan struct{})
	handler := newTestHandler(&fakeClusterService{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		started <- struct{}{}
		<-stream.Context().Done()
		return stream.Context().Err()
	}})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	for range maxOpenStreamsPerUser {
		go func() {
			serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch", "").WithContext(ctx))
			ended <- struct{}{}
		}()
	}
	for range maxOpenStreamsPerUser {
		<-started
	}
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch", "")); w.Code != http.StatusTooManyRequests {
		t.Errorf("GET :watch over the per-user stream limit returned status %d, want 429", w.Code)
	}
	cancel()
	for range maxOpenStreamsPerUser {
		<-ended
	}
	ctx, cancel = context.WithCancel(t.Context())
	go func() { <-started; cancel() }()
	if w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train:watch", "").WithContext(ctx)); w.Code != 200 {
		t.Errorf("GET :watch after the other streams closed returned status %d and %s, want 200", w.Code, w.Body)
	}
}

// disconnectingWriter is a ResponseWriter whose client disconnects after one write.
type disconnectingWriter struct {
	*httptest.ResponseRecorder
	writes int
}

func (d *disconnectingWriter) Write(p []byte) (int, error) {
	if d.writes++; d.writes > 1 {
		return 0, errors.New("the connection is closed")
	}
	return d.ResponseRecorder.Write(p)
}

func TestWatchEndsWhenClientDisconnects(t *testing.T) {
	sent := 0
	handler := newTestHandler(&fakeClusterService{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		for {
			if err := stream.Send(newJobView(uint64(sent + 1))); err != nil {
				return err
			}
			sent++
		}
	}})
	handler.ServeHTTP(&disconnectingWriter{ResponseRecorder: httptest.NewRecorder()}, newUserRequest("GET", "/api/v1/jobs/train:watch", ""))
	if sent != 1 {
		t.Errorf("Send() succeeded %d times for a client that disconnected after one write, want 1", sent)
	}
}

func TestLogsEndpointFormatsAndResumesOutput(t *testing.T) {
	chunk := func(rank int32, offset int64, text string) *pb.LogChunk {
		return &pb.LogChunk{TaskId: "train-1.e1.r" + string(rune('0'+rank)), Rank: rank, Offset: offset, Data: []byte(text), TimeMs: 1000}
	}
	c := &fakeClusterService{logs: []*pb.LogChunk{chunk(0, 0, "one\ntw"), chunk(1, 0, "<b>two</b>\n"), chunk(0, 6, "o\nthree"), {Rank: allRanks, Note: "attempt 1 ended"}}}
	handler := newTestHandler(c)
	for _, want := range []struct{ query, accept, text string }{
		{"", "", "[0] one\n[1] <b>two</b>\n[0] two\nllmos: attempt 1 ended\n[0] three\n"},
		{"?find=tw", "", "[1] <b>two</b>\n[0] two\nllmos: attempt 1 ended\n"},
		{"?rank=0&find=thr", "", "llmos: attempt 1 ended\nthree"},
		{"?find=two", "application/json", `{"time":"1970-01-01T00:00:01.000Z","attempt":1,"rank":1,"stream":"stdout","text":"\u003cb\u003etwo\u003c/b\u003e"}
{"time":"1970-01-01T00:00:01.000Z","attempt":1,"rank":0,"stream":"stdout","text":"two"}
{"note":"attempt 1 ended"}
{"cursor":"1.13.11"}
`},
	} {
		w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train/logs"+want.query, "", "Accept: "+want.accept))
		if w.Code != 200 || w.Body.String() != want.text || w.Header().Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("GET logs%s with Accept %q returned status %d and %q\nwant 200, nosniff and %q", want.query, want.accept, w.Code, w.Body, want.text)
		}
	}
	if req := c.lastRequest.(*pb.ReadLogsRequest); req.JobId != "train-1" || req.Rank != allRanks {
		t.Errorf("ReadLogs() received rank %d of job %s, want all ranks of train-1", req.Rank, req.JobId)
	}
	w := serveRequest(handler, newUserRequest("GET", "/api/v1/jobs/train/logs", "", "Accept: text/event-stream", "Last-Event-ID: 1.13.11"))
	if req := c.lastRequest.(*pb.ReadLogsRequest); req.Epoch != 1 || len(req.Offsets) != 2 || req.Offsets[0] != 13 || strings.Contains(w.Body.String(), "cursor") {
		t.Errorf("after Last-Event-ID, ReadLogs() received %v and the response is %s, want attempt 1 resumed at offset 13 and no cursor line", req, w.Body)
	}
}

// deadlineRecorder is a ResponseWriter that records its write deadline.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	deadline time.Time
	written  bool
}

func (t *deadlineRecorder) SetWriteDeadline(at time.Time) error { t.deadline = at; return nil }

func (t *deadlineRecorder) Write(p []byte) (int, error) {
	t.written = !t.deadline.IsZero()
	return t.ResponseRecorder.Write(p)
}

// TestStreamHasDeadlineOnlyDuringWrites checks that each write has a deadline, but that an idle
// stream stays open indefinitely.
func TestStreamHasDeadlineOnlyDuringWrites(t *testing.T) {
	client := &deadlineRecorder{ResponseRecorder: httptest.NewRecorder(), deadline: time.Now()}
	handler := newTestHandler(&fakeClusterService{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		for i := range uint64(3) {
			if !client.deadline.IsZero() {
				t.Errorf("the write deadline before view %d is %v, want none on an idle stream", i, client.deadline)
			}
			if err := stream.Send(newJobView(i + 1)); err != nil || !client.written {
				t.Errorf("Send() of view %d returned %v, want success with a write deadline set", i, err)
			}
		}
		return nil
	}})
	handler.ServeHTTP(client, newUserRequest("GET", "/api/v1/jobs/train:watch", ""))
}
