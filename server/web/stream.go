package web

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/transport"
)

const (
	contentTypeJSONLines   = "application/jsonl"
	contentTypeEventStream = "text/event-stream"

	keepAliveInterval = 15 * time.Second       // between keepalives on an idle stream
	minResumeDelay    = 100 * time.Millisecond // backoff before resuming an interrupted watch; doubles each time
	maxResumeDelay    = 2 * time.Second
	resumeTimeout     = 30 * time.Second // time since the last message after which resuming stops
	browserRetryMS    = 250              // reconnect delay for browsers, whose default is several seconds
)

// rpcContext returns the context for an in-process call. The metadata has the request's protocol
// version and task headers.
func rpcContext(r *http.Request) context.Context {
	md := metadata.Pairs(
		compat.ProtocolMetadataKey, r.Header.Get(compat.ProtocolMetadataKey),
		compat.ChangedCodeMetadataKey, r.Header.Get(compat.ChangedCodeMetadataKey),
		compat.TaskMetadataKey, r.Header.Get(compat.TaskMetadataKey))
	return metadata.NewIncomingContext(r.Context(), md)
}

// streamWriter writes a streaming response as JSON lines, server-sent events or plain text. The
// HTTP status is sent with the first write, so an earlier error can still set an error status.
type streamWriter struct {
	w             http.ResponseWriter
	controller    *http.ResponseController
	isEventStream bool
	isPlainText   bool

	mu          sync.Mutex
	started     bool
	lastWriteAt time.Time
}

// acceptsContentType reports whether the request's Accept header contains any of kinds.
func acceptsContentType(r *http.Request, kinds ...string) bool {
	accepted := strings.ToLower(r.Header.Get("Accept"))
	return slices.ContainsFunc(kinds, func(kind string) bool { return strings.Contains(accepted, kind) })
}

func newStreamWriter(w http.ResponseWriter, kind string) *streamWriter {
	w.Header().Set("Content-Type", kind)
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Accel-Buffering", "no") // stop reverse proxies from buffering the stream
	out := http.NewResponseController(w)
	_ = out.SetWriteDeadline(time.Time{})
	return &streamWriter{w: w, controller: out, isEventStream: kind == contentTypeEventStream, isPlainText: kind == contentTypeText, lastWriteAt: time.Now()}
}

// writeRaw writes data and flushes it.
func (w *streamWriter) writeRaw(data []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writeLocked(data)
}

func (w *streamWriter) writeLocked(data []byte) error {
	if w.isEventStream && !w.started {
		data = fmt.Appendf(nil, "retry: %d\n%s", browserRetryMS, data)
	}
	_ = w.controller.SetWriteDeadline(time.Now().Add(writeTimeout))
	w.started, w.lastWriteAt = true, time.Now()
	if _, err := w.w.Write(data); err != nil {
		return err
	}
	err := w.controller.Flush()
	_ = w.controller.SetWriteDeadline(time.Time{}) // a deadline would end an idle stream
	return err
}

// writeMessage writes one message. For server-sent events, a nonempty id is the position from which
// a client resumes after a disconnect.
func (w *streamWriter) writeMessage(id string, body []byte) error {
	if !w.isEventStream {
		return w.writeRaw(append(body, '\n'))
	}
	event := ""
	if id != "" {
		event = "id: " + id + "\n"
	}
	return w.writeRaw(fmt.Appendf(nil, "%sdata: %s\n\n", event, body))
}

// keepAliveLoop writes keepAlive, an empty line or an SSE comment, whenever the stream has been
// idle. It returns when ctx ends.
func (w *streamWriter) keepAliveLoop(ctx context.Context, keepAlive string) {
	tick := time.NewTicker(keepAliveInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		w.mu.Lock()
		if time.Since(w.lastWriteAt) >= keepAliveInterval/2 {
			_ = w.writeLocked([]byte(keepAlive)) // the next message will get the same error
		}
		w.mu.Unlock()
	}
}

// finish ends the stream and reports err to the client if err is not nil.
func (w *streamWriter) finish(ctx context.Context, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil && !w.started && w.isEventStream:
		w.w.WriteHeader(http.StatusNoContent) // 204 stops the browser from reconnecting
	case err == nil, ctx.Err() != nil:
	case !w.started:
		w.w.Header().Set("Cache-Control", "private, no-cache")
		writeError(w.w, err)
	case w.isPlainText:
		_ = w.writeLocked([]byte("llmos: " + fault.From(err).Error() + "\n"))
	default:
		body, failed := marshalErrorJSON(err)
		if failed != nil {
			return
		}
		if w.isEventStream {
			body = fmt.Appendf(nil, "event: error\ndata: %s\n", body)
		}
		_ = w.writeLocked(append(body, '\n'))
	}
}

// serveStream runs a streaming response until run returns. It enforces the limits on open streams
// and sends keepalives.
func (ah *apiHandler) serveStream(w http.ResponseWriter, r *http.Request, kind, keepAlive string, run func(ctx context.Context, f *streamWriter) error) {
	who, _ := transport.PeerIdentity(r.Context())
	release, err := ah.streams.acquire(who.MemberID)
	if err != nil {
		writeError(w, err)
		return
	}
	defer release()
	ctx, cancel := context.WithCancel(rpcContext(r))
	f := newStreamWriter(w, kind)
	var alive sync.WaitGroup
	alive.Go(func() { f.keepAliveLoop(ctx, keepAlive) })
	err = run(ctx, f)
	cancel()
	alive.Wait()
	f.finish(r.Context(), err)
}

// serveWatch serves a server-streaming RPC as JSON lines or server-sent events.
func (ah *apiHandler) serveWatch(w http.ResponseWriter, a *apiRequest) {
	kind, keepAlive := contentTypeJSONLines, "\n"
	if acceptsContentType(a.Request, contentTypeEventStream) {
		kind, keepAlive = contentTypeEventStream, ":\n\n"
	}
	ah.serveStream(w, a.Request, kind, keepAlive, func(ctx context.Context, f *streamWriter) error {
		return ah.streamWithResume(ctx, a, f)
	})
}

// streamWithResume calls a streaming RPC. After a transient error such as a leader change, it calls
// again from the index of the last message. A client whose own server stays up therefore sees no
// interruption.
func (ah *apiHandler) streamWithResume(ctx context.Context, a *apiRequest, f *streamWriter) error {
	after := a.route.rpc.Input().Fields().ByName("after_index")
	var seen uint64
	if id := a.Header.Get("Last-Event-ID"); after != nil && id != "" {
		n, err := strconv.ParseUint(id, 10, 64)
		if err != nil {
			return invalidf("invalid event ID %s for this stream", fault.Quoted(id)).At("Last-Event-ID", 0)
		}
		seen = n
	}
	retry := backoff.New(minResumeDelay, maxResumeDelay)
	lastMessageAt := time.Now()
	for {
		err := ah.services.CallServerStream(ctx, a.route.fullMethod, func(m proto.Message) error {
			err := a.populateMessage(m)
			if err == nil && seen > 0 {
				m.ProtoReflect().Set(after, protoreflect.ValueOfUint64(seen))
			}
			return err
		}, func(m proto.Message) error {
			body, err := marshalProtoJSON(m)
			if err != nil {
				return err
			}
			if v, isJob := m.(*pb.JobView); isJob {
				a.SetPathValue("job_id", v.GetJob().GetId()) // resume by ID, as a newer job may take the name
			}
			id := ""
			if index := m.ProtoReflect().Descriptor().Fields().ByName("index"); after != nil && index != nil {
				seen = m.ProtoReflect().Get(index).Uint()
				id = strconv.FormatUint(seen, 10)
			}
			retry.Reset()
			lastMessageAt = time.Now()
			return f.writeMessage(id, body)
		})
		if after == nil || !isTransient(err) || time.Since(lastMessageAt) > resumeTimeout || !ah.sleepUnlessStopping(ctx, retry.Next()) {
			return err
		}
	}
}

// isTransient reports whether err is a failure that the cluster recovers from by itself.
func isTransient(err error) bool {
	kind := fault.Kind(err)
	return kind == pb.ErrorKind_ERROR_KIND_NOT_LEADER || kind == pb.ErrorKind_ERROR_KIND_UNAVAILABLE
}

// sleepUnlessStopping sleeps for d. It returns false early if ctx ends or the server stops.
func (ah *apiHandler) sleepUnlessStopping(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ah.src.Stopping():
	case <-ctx.Done():
	}
	return false
}
