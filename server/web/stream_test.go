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

func view(index uint64) *pb.JobView { return &pb.JobView{Job: &pb.Job{Id: "train-1"}, Index: index} }

// changing returns a fake cluster in which each WatchJob call sends one job change and then fails
// as if the leader had changed. The last change finishes the job.
func changing(t *testing.T, changes ...uint64) *cluster {
	call := 0
	return &cluster{watch: func(req *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		if call > 0 && (req.JobId != "train-1" || req.AfterIndex != changes[call-1]) {
			t.Errorf("call %d asks for %s after %d, want train-1 after %d", call, req.JobId, req.AfterIndex, changes[call-1])
		}
		if err := stream.Send(view(changes[call])); err != nil {
			return err
		}
		if call++; call == len(changes) {
			return nil
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server s-1 does not lead the cluster")
	}}
}

func TestWatchResumesAfterLeaderChange(t *testing.T) {
	w := answer(newSite(changing(t, 5, 9, 12)), request("GET", "/api/v1/jobs/train:watch", ""))
	lines := strings.Split(strings.TrimSpace(w.Body.String()), "\n")
	if w.Code != 200 || w.Header().Get("Content-Type") != contentTypeJSONLines || len(lines) != 3 {
		t.Fatalf("%d %v\n%s", w.Code, w.Header(), w.Body)
	}
	for i, index := range []string{`"index":"5"`, `"index":"9"`, `"index":"12"`} {
		if !strings.Contains(lines[i], index) {
			t.Errorf("line %d has no %s: %s", i, index, lines[i])
		}
	}
}

func TestWatchStreamsServerSentEvents(t *testing.T) {
	w := answer(newSite(changing(t, 5, 9)), request("GET", "/api/v1/jobs/train:watch", "", "Accept: text/event-stream"))
	events := strings.Split(strings.TrimSpace(w.Body.String()), "\n\n")
	if w.Code != 200 || len(events) != 2 || !strings.HasPrefix(events[0], "retry: 250\nid: 5\ndata: {") || !strings.HasPrefix(events[1], "id: 9\ndata: {") {
		t.Fatalf("%d\n%s", w.Code, w.Body)
	}
}

// TestWatchResumesFromLastEventID simulates a browser that reconnects with the ID of the last event
// that it received.
func TestWatchResumesFromLastEventID(t *testing.T) {
	c := &cluster{watch: func(req *pb.WatchJobRequest, _ grpc.ServerStreamingServer[pb.JobView]) error {
		if req.AfterIndex != 9 {
			t.Errorf("asked for what comes after %d, want 9", req.AfterIndex)
		}
		return nil // The job has finished, and its last change was at index 9.
	}}
	site := newSite(c)
	if w := answer(site, request("GET", "/api/v1/jobs/train:watch", "", "Accept: text/event-stream", "Last-Event-ID: 9")); w.Code != http.StatusNoContent {
		t.Errorf("a browser that knows all got %d, and will ask again: %s", w.Code, w.Body)
	}
	if w := answer(site, request("GET", "/api/v1/jobs/train:watch?after_index=9", "")); w.Code != 200 || w.Body.Len() > 0 {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if w := answer(site, request("GET", "/api/v1/jobs/train:watch", "", "Last-Event-ID: x")); w.Code != 400 {
		t.Errorf("event x: %d", w.Code)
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
		w := answer(newSite(&cluster{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
			for range c.views {
				if err := stream.Send(view(1)); err != nil {
					return err
				}
			}
			return gone
		}}), request("GET", "/api/v1/jobs/train:watch", "", "Accept: "+c.accept))
		if w.Code != c.status || strings.Count(w.Body.String(), c.want) != 1 || !strings.HasSuffix(strings.TrimSpace(w.Body.String()), "}}") {
			t.Errorf("%+v: %d %s", c, w.Code, w.Body)
		}
	}
}

func TestConcurrentStreamsAreLimited(t *testing.T) {
	started := make(chan struct{})
	site := newSite(&cluster{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		started <- struct{}{}
		<-stream.Context().Done()
		return stream.Context().Err()
	}})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	for range maxOpenStreamsPerUser {
		go func() {
			answer(site, request("GET", "/api/v1/jobs/train:watch", "").WithContext(ctx))
			ended <- struct{}{}
		}()
	}
	for range maxOpenStreamsPerUser {
		<-started
	}
	if w := answer(site, request("GET", "/api/v1/jobs/train:watch", "")); w.Code != http.StatusTooManyRequests {
		t.Errorf("one more got %d", w.Code)
	}
	cancel()
	for range maxOpenStreamsPerUser {
		<-ended
	}
	ctx, cancel = context.WithCancel(t.Context())
	go func() { <-started; cancel() }()
	if w := answer(site, request("GET", "/api/v1/jobs/train:watch", "").WithContext(ctx)); w.Code != 200 {
		t.Errorf("after the others have gone: %d %s", w.Code, w.Body)
	}
}

// deaf is a ResponseWriter whose client disconnects after one write.
type deaf struct {
	*httptest.ResponseRecorder
	writes int
}

func (d *deaf) Write(p []byte) (int, error) {
	if d.writes++; d.writes > 1 {
		return 0, errors.New("the connection is closed")
	}
	return d.ResponseRecorder.Write(p)
}

func TestWatchEndsWhenClientDisconnects(t *testing.T) {
	sent := 0
	site := newSite(&cluster{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		for {
			if err := stream.Send(view(uint64(sent + 1))); err != nil {
				return err
			}
			sent++
		}
	}})
	site.ServeHTTP(&deaf{ResponseRecorder: httptest.NewRecorder()}, request("GET", "/api/v1/jobs/train:watch", ""))
	if sent != 1 {
		t.Errorf("%d views were sent to a client that took one", sent)
	}
}

func TestLogsEndpointFormatsAndResumesOutput(t *testing.T) {
	chunk := func(rank int32, offset int64, text string) *pb.LogChunk {
		return &pb.LogChunk{TaskId: "train-1.e1.r" + string(rune('0'+rank)), Rank: rank, Offset: offset, Data: []byte(text), TimeMs: 1000}
	}
	c := &cluster{logs: []*pb.LogChunk{chunk(0, 0, "one\ntw"), chunk(1, 0, "<b>two</b>\n"), chunk(0, 6, "o\nthree"), {Rank: allRanks, Note: "attempt 1 ended"}}}
	site := newSite(c)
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
		w := answer(site, request("GET", "/api/v1/jobs/train/logs"+want.query, "", "Accept: "+want.accept))
		if w.Code != 200 || w.Body.String() != want.text || w.Header().Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %s: %d %q\nwant %q", want.query, want.accept, w.Code, w.Body, want.text)
		}
	}
	if req := c.asked.(*pb.ReadLogsRequest); req.JobId != "train-1" || req.Rank != allRanks {
		t.Errorf("asked for rank %d of %s", req.Rank, req.JobId)
	}
	w := answer(site, request("GET", "/api/v1/jobs/train/logs", "", "Accept: text/event-stream", "Last-Event-ID: 1.13.11"))
	if req := c.asked.(*pb.ReadLogsRequest); req.Epoch != 1 || len(req.Offsets) != 2 || req.Offsets[0] != 13 || strings.Contains(w.Body.String(), "cursor") {
		t.Errorf("resumed at %v: %s", req, w.Body)
	}
}

// timed is a ResponseWriter that records its write deadline.
type timed struct {
	*httptest.ResponseRecorder
	deadline time.Time
	written  bool
}

func (t *timed) SetWriteDeadline(at time.Time) error { t.deadline = at; return nil }

func (t *timed) Write(p []byte) (int, error) {
	t.written = !t.deadline.IsZero()
	return t.ResponseRecorder.Write(p)
}

// TestStreamHasDeadlineOnlyDuringWrites checks that each write has a deadline, but that an idle
// stream stays open indefinitely.
func TestStreamHasDeadlineOnlyDuringWrites(t *testing.T) {
	client := &timed{ResponseRecorder: httptest.NewRecorder(), deadline: time.Now()}
	site := newSite(&cluster{watch: func(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
		for i := range uint64(3) {
			if !client.deadline.IsZero() {
				t.Errorf("before view %d the stream would end at %v", i, client.deadline)
			}
			if err := stream.Send(view(i + 1)); err != nil || !client.written {
				t.Errorf("view %d was sent without a deadline, %v", i, err)
			}
		}
		return nil
	}})
	site.ServeHTTP(client, request("GET", "/api/v1/jobs/train:watch", ""))
}
