package web

import (
	"bytes"
	"context"
	"net/http"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

const (
	contentTypeText   = "text/plain; charset=utf-8"
	allRanks          = -1
	maxLogFilterBytes = 1024 // maximum length of the "find" parameter
)

// logPrinter formats a log one chunk at a time.
type logPrinter interface {
	Print(replica string, c *pb.LogChunk) error
	Close() error
}

// serveLogs streams a job's logs as text or as JSON lines, in the same formats as llmos logs.
func (ah *apiHandler) serveLogs(w http.ResponseWriter, a *apiRequest) {
	find, cursor := "", ""
	a.extraParams = map[string]func(string) error{
		"find": func(text string) error {
			if find = text; len(find) > maxLogFilterBytes || strings.ContainsAny(find, "\r\n") {
				return invalidf("the search text must be a single line of at most %d bytes", maxLogFilterBytes).At("find", 0)
			}
			return nil
		},
		"cursor": func(text string) error { cursor = text; return nil },
	}
	req := &pb.ReadLogsRequest{Rank: allRanks}
	job, err := ah.parseLogRequest(a, req, &cursor)
	if err != nil {
		writeError(w, err)
		return
	}
	kind, keepAlive := contentTypeText, ""
	switch {
	case acceptsContentType(a.Request, contentTypeEventStream):
		kind, keepAlive = contentTypeEventStream, ":\n\n"
	case acceptsContentType(a.Request, "json"):
		kind, keepAlive = contentTypeJSONLines, "\n"
	}
	ah.serveStream(w, a.Request, kind, keepAlive, func(ctx context.Context, f *streamWriter) error {
		var out logPrinter
		if kind == contentTypeText {
			tasks := 0
			for _, role := range job.GetSpec().GetRoles() {
				tasks += int(role.GetCount())
			}
			textOut := &textLogWriter{f}
			view := logview.NewTextPrinter(logview.Options{Out: textOut, Err: textOut, Labels: tasks > 1 && req.Rank == allRanks, Live: req.Follow && find == "", Filter: find,
				Times: logview.TimeOptions{SinceMS: req.SinceMs}})
			if req.Follow && find == "" {
				defer view.StartAutoRefresh()()
			}
			out = view
		} else {
			lines := logview.NewJSONPrinter(&jsonLogWriter{f, cursor}, ah.src.Now, req)
			lines.Filter = find
			out = lines
		}
		send := func(m proto.Message) error { return out.Print("", m.(*pb.LogChunk)) }
		err := ah.services.CallServerStream(ctx, a.route.fullMethod, copyFrom(req), send)
		if closed := out.Close(); err == nil {
			err = closed
		}
		return err
	})
}

// parseLogRequest fills in req and looks up the job. It falls back to the local state, so that logs
// remain readable while the cluster has no leader.
func (ah *apiHandler) parseLogRequest(a *apiRequest, req *pb.ReadLogsRequest, cursor *string) (*pb.Job, error) {
	if err := a.populateMessage(req); err != nil {
		return nil, err
	}
	if req.TaskId != "" || req.CopyOf != "" || req.Queue != "" || req.Progress {
		return nil, invalidf("task_id, copy_of, queue and progress are not supported for this endpoint; select the task with rank").At("rank", 0)
	}
	if id := a.Header.Get("Last-Event-ID"); id != "" {
		*cursor = id
	}
	if err := logview.ParseCursor(*cursor, req); err != nil {
		return nil, fault.From(err).At("cursor", 0)
	}
	near, nearErr := ah.getJob(a, req.JobId, true)
	if nearErr != nil || near.Id != req.JobId { // a job name, or a job that is not replicated here yet
		job, err := ah.getJob(a, req.JobId, false)
		if err == nil {
			near = job
		} else if nearErr != nil || fault.Kind(err) != pb.ErrorKind_ERROR_KIND_UNAVAILABLE {
			return nil, err
		}
	}
	req.JobId = near.Id
	return near, nil
}

func (ah *apiHandler) getJob(a *apiRequest, name string, stale bool) (*pb.Job, error) {
	view, err := ah.cluster().GetJob(rpcContext(a.Request), &pb.GetJobRequest{JobId: name, Stale: stale})
	return view.GetJob(), err
}

// textLogWriter writes plain-text log output to a stream.
type textLogWriter struct{ *streamWriter }

func (w *textLogWriter) Write(text []byte) (int, error) { return len(text), w.writeRaw(text) }

// jsonLogWriter writes JSON log lines to a stream, one line per Write. A cursor line becomes the
// event ID from which a browser resumes.
type jsonLogWriter struct {
	*streamWriter
	clientCursor string // the cursor that the client resumed from
}

func (w *jsonLogWriter) Write(line []byte) (int, error) {
	cursor, isCursor := bytes.CutPrefix(line, []byte(`{"cursor":"`))
	if !isCursor {
		cursor = nil
	}
	id, _, _ := strings.Cut(string(cursor), `"`)
	if isCursor && id == w.clientCursor { // skip, so that a browser that has the whole log gets 204 and stops reconnecting
		return len(line), nil
	}
	return len(line), w.writeMessage(id, bytes.TrimSuffix(line, []byte("\n")))
}
