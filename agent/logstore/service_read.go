package logstore

import (
	"bytes"
	"fmt"
	"strings"

	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/taskenv"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport"
)

// Service implements the RPCs with which servers read logs and other nodes store log replicas.
type Service struct {
	site       taskenv.Site
	replicator *Replicator
}

// NewService returns a Service for the tasks of s and the replicas of replicator.
func NewService(s taskenv.Site, replicator *Replicator) *Service {
	return &Service{site: s, replicator: replicator}
}

// ReadLogs streams a task's output, starting at an offset, a time or a number of lines before the
// end. With Follow, it continues until the task ends. Only servers may call it.
func (s *Service) ReadLogs(req *pb.ReadLogsRequest, stream grpc.ServerStreamingServer[pb.LogChunk]) error {
	if id, ok := transport.PeerIdentity(stream.Context()); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can read logs from an agent").
			Hint("to read logs through a server, run: llmos logs JOB")
	}
	if req.GetOffset() < 0 || req.GetTailLines() < 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the log of task %s: the offset and the number of lines must not be negative", req.GetTaskId())
	}
	if req.GetCopyOf() != "" && req.GetCopyOf() != s.site.NodeID {
		return s.streamReplica(req, stream)
	}
	task, isUse := strings.CutSuffix(req.GetTaskId(), taskconventions.UsageLogSuffix)
	if _, ok := s.site.FindTaskDir(task); !ok {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s has no log of task %q", s.site.NodeName, req.GetTaskId()).
			Hint("the job's queue sets how long logs are stored; to show the setting, run: llmos queue ls -o json")
	}
	dir := s.site.RecordDir(task)
	log := dir
	if isUse {
		log = tasklog.UsageDir(dir)
	}
	t := &logStreamer{dir: dir, taskID: req.GetTaskId(), rank: rankFromTaskID(req.GetTaskId(), req.GetRank()), send: withProgressFilter(req, stream.Send), stream: stream,
		reader: tasklog.NewReader(log, req.GetOffset()), reportLoss: !isUse && !req.GetProgress()}
	defer t.reader.Close()
	if req.GetTailLines() > 0 {
		if err := t.reader.SeekTail(req.GetTailLines()); err != nil {
			return t.wrapReadError(err)
		}
	} else if req.GetSinceMs() > 0 && req.GetOffset() == 0 {
		if err := t.seekToTime(log, req.GetSinceMs()); err != nil {
			return t.wrapReadError(err)
		}
	}
	return t.run(req.GetFollow())
}

// rankFromTaskID extracts the rank from a task ID of the form <job>.e<epoch>.r<rank>. It returns
// fallback if the ID has no rank.
func rankFromTaskID(taskID string, fallback int32) int32 {
	i := strings.LastIndex(taskID, ".r")
	if i < 0 {
		return fallback
	}
	var rank int32
	for _, c := range taskID[i+2:] {
		if c < '0' || c > '9' || rank > 1<<24 {
			return fallback
		}
		rank = rank*10 + c - '0'
	}
	return rank
}

// logStreamer streams one task's log to one caller.
type logStreamer struct {
	dir, taskID string
	rank        int32
	send        func(*pb.LogChunk) error // sends output chunks, applying the progress filter
	stream      grpc.ServerStreamingServer[pb.LogChunk]
	reader      *tasklog.Reader
	reportLoss  bool // the last chunk gets a note if output was lost
}

// run streams the log. It checks for the task's exit before each read, because all output is on
// disk before the exit record is written.
func (s *logStreamer) run(follow bool) error {
	var watch *tasklog.Watcher
	if follow {
		watch = tasklog.NewWatcher(s.dir, tasklog.Dir(s.dir))
		defer watch.Close()
	}
	for {
		exit, err := exec.ReadExit(s.dir)
		if err != nil {
			return s.wrapReadError(err)
		}
		if err := s.sendAvailable(); err != nil {
			return err
		}
		if exit != nil {
			end := &pb.LogChunk{TaskId: s.taskID, Rank: s.rank, Offset: s.reader.Offset(), TimeMs: exit.EndedMS, End: true}
			if lost := describeLostOutput(s.dir, exit, end.Offset); lost != "" && s.reportLoss {
				end.Note = fmt.Sprintf("the log of rank %d %s", s.rank, lost)
			}
			return s.stream.Send(end)
		}
		if !follow {
			return nil
		}
		if err := watch.Wait(s.stream.Context()); err != nil {
			return fault.From(err)
		}
	}
}

// seekToTime positions the reader at the line that was being written at Unix time ms.
func (s *logStreamer) seekToTime(log string, ms int64) error {
	scanner := tasklog.NewReader(log, 0)
	defer scanner.Close()
	lineStarts := int64(0) // offset of the latest line start
	for {
		c, ok, err := scanner.Next()
		if err != nil {
			return err
		}
		if !ok || c.TimeMS >= ms {
			break
		}
		if end := bytes.LastIndexByte(c.Data, '\n') + 1; end > 0 {
			lineStarts = c.Offset + int64(end)
		}
	}
	_ = s.reader.Close() // the old reader is still unused
	s.reader = tasklog.NewReader(log, lineStarts)
	return nil
}

func (s *logStreamer) sendAvailable() error {
	for {
		c, ok, err := s.reader.Next()
		if err != nil {
			return s.wrapReadError(err)
		}
		if !ok {
			return nil
		}
		chunk := &pb.LogChunk{TaskId: s.taskID, Rank: s.rank, Stderr: c.Stderr, Data: c.Data, Offset: c.Offset, TimeMs: c.TimeMS}
		if err := s.send(chunk); err != nil {
			return err
		}
	}
}

func (s *logStreamer) wrapReadError(err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the log of task %s: %w", s.taskID, err)
}

// withProgressFilter returns send, wrapped to pass only progress lines if req.Progress is set. A
// filtered chunk's offset is adjusted so that the chunk ends where its last line ends in the log,
// which lets a reader resume from there.
func withProgressFilter(req *pb.ReadLogsRequest, send func(*pb.LogChunk) error) func(*pb.LogChunk) error {
	if !req.GetProgress() {
		return send
	}
	var lines taskconventions.ProgressScanner
	var trainer taskconventions.TrainerScanner
	sentUntil := max(0, req.GetOffset())
	return func(c *pb.LogChunk) error {
		var found []byte
		last := 0
		add := func(line string, end int) {
			found = append(append(found, line...), '\n')
			last = max(last, end)
		}
		if !c.Stderr {
			lines.Scan(c.Data, add)
		}
		trainer.Scan(c.Data, c.Stderr, func(line string, end int) {
			// A derived line is almost always shorter than its source. Chunks must not overlap.
			if int64(len(found)+len(line)) < c.Offset+int64(max(last, end))-sentUntil {
				add(line, end)
			}
		})
		if len(found) == 0 {
			return nil
		}
		sentUntil = c.Offset + int64(last)
		c.Offset = sentUntil - int64(len(found))
		c.Data = found
		c.Stderr = false
		return send(c)
	}
}
