package agent

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"

	"llmos/agent/exec"
)

// runListenerTask is the program of a test task. It listens on a port, reports the port to the
// test, and keeps running until the test is done.
func runListenerTask(reportAddr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		os.Exit(1)
	}
	c, err := net.Dial("tcp", reportAddr)
	if err != nil {
		os.Exit(1)
	}
	_, _ = io.WriteString(c, l.Addr().String()+"\n")
	_, _ = io.Copy(io.Discard, c)
	os.Exit(0)
}

// TestAgentDetectsIfTaskOwnsListeningPort checks that the agent can distinguish a port on which
// the task listens from a port that another process took first.
func TestAgentDetectsIfTaskOwnsListeningPort(t *testing.T) {
	foreign, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer foreign.Close()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	d := exec.NewDriver(exec.DriverConfig{Self: self, Args: []string{"shim"}, WarmShims: 1, Log: slog.New(slog.DiscardHandler)})
	defer d.Close()
	dir := t.TempDir()
	task, err := d.StartTask(dir, exec.Spec{TaskID: "t-1.e1.r0", NodeName: "n1", Command: []string{self, "listen", foreign.Addr().String()}, Env: []string{"PATH=/usr/bin:/bin"}})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for range task.Updates() {
		}
	}()
	defer func() { task.Kill(); <-ended }()
	c, err := foreign.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	own, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	if isPortHeldByOlderProcess(dir, parsePort(t, strings.TrimSpace(own))) {
		t.Error("isPortHeldByOlderProcess() = true for the task's own port, want false")
	}
	if !isPortHeldByOlderProcess(dir, parsePort(t, foreign.Addr().String())) {
		t.Error("isPortHeldByOlderProcess() = false for another process's port, want true")
	}
}
