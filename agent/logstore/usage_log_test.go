package logstore

import (
	"context"
	"io"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/objstore"
)

// fakeLogStream is a fake gRPC stream that collects the log chunks that an agent sends.
type fakeLogStream struct {
	grpc.ServerStreamingServer[pb.LogChunk]
	text string
	next int64
	note string
}

func (c *fakeLogStream) Context() context.Context { return context.Background() }

func (c *fakeLogStream) Send(chunk *pb.LogChunk) error {
	c.text += string(chunk.Data)
	c.note += chunk.Note
	c.next = chunk.Offset + int64(len(chunk.Data))
	return nil
}

// TestResourceUsageLogIsReplicatedWithTaskLog checks that a task's usage log continues across
// agent restarts, can be read like the task's log, is replicated with that log, and ends with the
// task.
func TestResourceUsageLogIsReplicatedWithTaskLog(t *testing.T) {
	site := taskenv.Site{TasksDir: t.TempDir(), NodeID: "n-1"}
	const id = "j-1.e1.r0"
	dir := site.TaskDir(id)
	for i, line := range []string{"@llmos cpu=1\n", "@llmos cpu=2\n"} {
		notes, err := tasklog.OpenAppender(tasklog.UsageDir(dir), 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		notes.Append(int64(i), []byte(line))
		notes.Close()
	}
	store, err := objstore.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	l, err := NewReplicator(ReplicatorOptions{Dir: t.TempDir(), Site: site, Store: store, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	own := &fakeLogStream{}
	tail := &logStreamer{dir: dir, taskID: id, send: own.Send, stream: own, reader: tasklog.NewReader(tasklog.UsageDir(dir), 0)}
	if err := tail.run(false); err != nil || own.text != "@llmos cpu=1\n@llmos cpu=2\n" {
		t.Fatalf("the usage log on the task's node is %q (error %v), want the records cpu=1 and cpu=2", own.text, err)
	}
	if err := site.RecordExit(id, exec.Exit{State: exec.Succeeded}); err != nil {
		t.Fatal(err)
	}
	isSingleSegment := make(chan string, 2)
	l.shipper = newLogShipper(l.dialReplica, func(id string) { isSingleSegment <- id }, time.Millisecond, l.Log)
	l.ReplicateTaskLogs(&pb.Assignment{Task: &pb.Task{Id: id}, Queue: "q"})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go l.shipper.run(ctx)
	if a, b := <-isSingleSegment, <-isSingleSegment; a == b {
		t.Fatalf("the log %s was replicated twice, want the task log and the usage log once each", a)
	}
	kept := &fakeLogStream{}
	service := NewService(site, l)
	if err := service.streamReplica(&pb.ReadLogsRequest{TaskId: id + taskconventions.UsageLogSuffix, CopyOf: "n-1", Queue: "q"}, kept); err != nil || kept.text != own.text {
		t.Errorf("streamReplica() returned the usage log %q, %v; want %q", kept.text, err, own.text)
	}
}

// TestProgressFilterSendsOnlyProgressLines splits a log into chunks of every size. A client that
// requests progress must receive only the progress lines, with offsets from which it can resume.
func TestProgressFilterSendsOnlyProgressLines(t *testing.T) {
	const text = "noise\n@llmos step=1\nmore @llmos step=2\n@llmos step=3\r\nend\n"
	for size := 1; size <= len(text); size++ {
		var got fakeLogStream
		send := withProgressFilter(&pb.ReadLogsRequest{Progress: true}, func(c *pb.LogChunk) error {
			if c.Offset < got.next {
				t.Fatalf("with chunks of %d bytes, the filter sent offset %d after offset %d; want ascending offsets",
					size, c.Offset, got.next)
			}
			return got.Send(c)
		})
		for at := 0; at < len(text); at += size {
			if err := send(&pb.LogChunk{Offset: int64(at), Data: []byte(text[at:min(at+size, len(text))])}); err != nil {
				t.Fatal(err)
			}
		}
		if got.text != "@llmos step=1\n@llmos step=2\n@llmos step=3\n" || got.next != int64(len(text)-len("\nend\n")) {
			t.Errorf("with chunks of %d bytes, the filter sent %q up to offset %d; want only the progress lines of steps 1 to 3",
				size, got.text, got.next)
		}
	}
	if err := withProgressFilter(&pb.ReadLogsRequest{}, func(*pb.LogChunk) error { return io.EOF })(&pb.LogChunk{}); err != io.EOF {
		t.Errorf("withProgressFilter() without Progress returned %v, want the chunk passed on and io.EOF", err)
	}
}
