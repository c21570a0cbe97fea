package api

import (
	"bytes"
	"fmt"
	"sync"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// fakeAgent serves task logs over gRPC on a loopback port, as a real agent does.
type fakeAgent struct {
	pb.UnimplementedAgentServiceServer
	addr string
	stop func()

	mu          sync.Mutex
	changed     chan struct{}
	output      map[string]*taskOutput
	hung        bool // if true, the agent never responds
	cuts        int  // number of streams to break after their next chunk
	streams     int
	lastRequest string                 // the last operator request that the agent received
	timed       bool                   // if true, each line is one chunk, and its leading number is the timestamp
	copies      map[string]*taskOutput // log replicas of tasks that ran on other nodes
}

type taskOutput struct {
	text  string
	gone  int64 // number of bytes truncated from the start of the log
	ended bool
	note  string // a note that the agent sends with the log's last chunk
}

func (r *fakeCluster) startFakeAgent(id string) *fakeAgent {
	r.t.Helper()
	a := &fakeAgent{changed: make(chan struct{}), output: make(map[string]*taskOutput), copies: make(map[string]*taskOutput)}
	port, err := transport.Listen("127.0.0.1:0", r.issueCredentials(roleAgent, id), r.log)
	if err != nil {
		r.t.Fatal(err)
	}
	a.addr = port.Addr().String()
	s := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterAgentServiceServer(s, a)
	go s.Serve(port.Listener(transport.ProtoGRPC))
	go port.Serve()
	a.stop = sync.OnceFunc(func() { s.Stop(); port.Close() })
	r.t.Cleanup(a.stop)
	return a
}

// updateAndNotify runs change under the agent's lock and wakes the streams that follow a log.
func (a *fakeAgent) updateAndNotify(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
	close(a.changed)
	a.changed = make(chan struct{})
}

// appendLog appends text to a task's log, and creates the log if necessary.
func (a *fakeAgent) appendLog(task, text string) {
	a.updateAndNotify(func() {
		if a.output[task] == nil {
			a.output[task] = &taskOutput{}
		}
		a.output[task].text += text
	})
}

func (a *fakeAgent) endLog(task string) {
	a.appendLog(task, "")
	a.updateAndNotify(func() { a.output[task].ended = true })
}

func (a *fakeAgent) ReadLogs(req *pb.ReadLogsRequest, s grpc.ServerStreamingServer[pb.LogChunk]) error {
	a.mu.Lock()
	a.streams++
	a.mu.Unlock()
	next := req.Offset
	for {
		a.mu.Lock()
		changed, out, hung := a.changed, a.output[req.TaskId], a.hung
		chunk := &pb.LogChunk{TaskId: req.TaskId, Offset: next}
		if req.CopyOf != "" {
			out = a.copies[req.TaskId]
		}
		cut := false
		if out != nil && !hung {
			next = max(next, out.gone)
			chunk.Offset = next
			chunk.Data = []byte(out.text[min(next, int64(len(out.text))):])
			if end := bytes.IndexByte(chunk.Data, '\n') + 1; a.timed && end > 0 { // Send one line per chunk, with its timestamp.
				chunk.Data = chunk.Data[:end]
				_, _ = fmt.Sscan(string(chunk.Data), &chunk.TimeMs)
			}
			next = next + int64(len(chunk.Data))
			chunk.End = out.ended && next == int64(len(out.text))
			if chunk.End {
				chunk.Note = out.note
			}
			if len(chunk.Data) > 0 && a.cuts > 0 {
				a.cuts--
				cut, chunk.End = true, false
			}
		}
		a.mu.Unlock()
		if out == nil && !hung {
			return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no task %s", req.TaskId)
		}
		if len(chunk.Data) > 0 || chunk.End {
			if err := s.Send(chunk); err != nil {
				return err
			}
		}
		if cut {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the agent is restarting")
		}
		if len(chunk.Data) > 0 && a.timed && !chunk.End {
			continue
		}
		if !hung && (chunk.End || !req.Follow) {
			return nil
		}
		select {
		case <-changed:
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
}
