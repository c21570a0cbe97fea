package nodestatus

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"

	"llmos/test/harness/wait"
)

// startFakeRuntime starts a fake container runtime on socket that responds to version requests.
func startFakeRuntime(t *testing.T, socket string) (stop func()) {
	t.Helper()
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"Version": "27.1", "ApiVersion": "1.41", "MinAPIVersion": "1.12"}`)
	})}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return func() { server.Close() }
}

// TestContainerRuntimeOutageIsReported checks that the node reports the loss of its container
// runtime immediately, although the poll interval is an hour, and also reports the runtime's
// return.
func TestContainerRuntimeOutageIsReported(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	stop := startFakeRuntime(t, socket)
	node := NewNodeRecord(&pb.Node{})
	w := NewRuntimeMonitor(context.Background(), socket, node, slog.New(slog.DiscardHandler))
	waitForRuntime := func(what string, ok func(*pb.Node) bool) {
		t.Helper()
		wait.NoError(t, func() error {
			if n := node.Current(); !ok(n) {
				return fmt.Errorf("the node reports the container runtime %v, want %s", n.Engine, what)
			}
			return nil
		})
	}
	isDockerUp := func(n *pb.Node) bool { return n.Engine.GetKind() == "docker" && !isRuntimeDown(n) }
	waitForRuntime("a running Docker", isDockerUp)
	ctx, cancel := context.WithCancel(context.Background())
	ended, onRecovered := make(chan struct{}), make(chan struct{}, 1)
	go func() { defer close(ended); w.Run(ctx, time.Hour, func() { onRecovered <- struct{}{} }) }()
	defer func() { cancel(); <-ended }()
	stop()
	waitForRuntime("a runtime that is down", isRuntimeDown)
	startFakeRuntime(t, socket)
	waitForRuntime("a recovered Docker", isDockerUp)
	<-onRecovered
}

// TestApptainerIsFallbackRuntime checks that a node without Docker or Podman advertises Apptainer
// for all images. A node that has such a runtime, even one that is down, advertises Apptainer only
// for image files.
func TestApptainerIsFallbackRuntime(t *testing.T) {
	bin := t.TempDir()
	program := filepath.Join(bin, "apptainer")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho apptainer version 1.4.5\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	socket := filepath.Join(t.TempDir(), "sock")
	node := NewNodeRecord(&pb.Node{})
	w := NewRuntimeMonitor(t.Context(), socket, node, slog.New(slog.DiscardHandler))
	checkRuntime := func(want *pb.ContainerEngine) {
		t.Helper()
		if n, _ := node.Watch(); !proto.Equal(n.Engine, want) {
			t.Errorf("the node advertises the container runtime %v, want %v", n.Engine, want)
		}
	}
	checkRuntime(&pb.ContainerEngine{Kind: "apptainer", Version: "1.4.5", FileRunner: program})
	stop := startFakeRuntime(t, socket)
	w.refreshRuntimeStatus(t.Context(), time.Minute, false)
	checkRuntime(&pb.ContainerEngine{Kind: "docker", Version: "27.1", Api: "1.41", Socket: socket, FileRunner: program})
	stop()
	w.refreshRuntimeStatus(t.Context(), time.Minute, true)
	checkRuntime(&pb.ContainerEngine{Socket: socket, FileRunner: program})
}
