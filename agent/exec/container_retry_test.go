package exec

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"llmos/test/harness/rig"
)

// TestDockerShutdownIsNotBlamedOnJob stops a Docker daemon without live-restore, which also stops
// its containers. The job is not blamed, however its program exits. A signal from any other source
// counts as the job's failure.
func TestDockerShutdownIsNotBlamedOnJob(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if reason := rig.EngineSkipReason("docker"); reason != "" {
		t.Skip(reason)
	}
	e, err := getOrStartRuntime("docker")
	if err != nil {
		t.Fatal(err)
	}
	restartRuntime := func(ends bool) {
		t.Helper()
		e.Stop()
		e.StopsContainers = ends
		if err := e.Start(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	restartRuntime(true)
	defer restartRuntime(false)
	d := newContainerDriver(t, e)
	const taken = "the task was terminated because the container runtime on node n1 was stopped or restarted"
	for _, c := range []struct {
		name, script, reason string
		meet                 func(TaskIdentity)
		blameless            bool
	}{
		{"a program that ends", `echo up; exec sleep 600`, taken, func(TaskIdentity) { e.Stop() }, true},
		{"a program that saves itself", `trap 'echo saved; exit 0' TERM; echo up; while :; do sleep 0.1; done`, taken, func(TaskIdentity) { e.Stop() }, true},
		{"a signal of the user", `echo up; exec sleep 600`, "ended by signal SIGTERM", func(id TaskIdentity) {
			if err := e.client.Kill(context.Background(), id.Container, "SIGTERM"); err != nil {
				t.Error(err)
			}
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newTaskDir(t, d)
			h := startContainerTask(t, d, e, dir, c.script, nil)
			id := waitForTaskStart(t, h)
			waitForLog(t, dir, "up")
			c.meet(id)
			end := waitForTaskExit(t, h)
			if end.State != Failed || end.Blameless != c.blameless || end.Reason != c.reason || end.Code == 0 {
				t.Errorf("the task ended with %+v, want a failure with Blameless = %v and the reason %q", end, c.blameless, c.reason)
			}
			restartRuntime(true)
			d.RemoveStaleResources() // The agent runs this cleanup when the container runtime is reachable again.
			d.wg.Wait()
		})
	}
}

// startFakeRuntime starts a fake container runtime that has no images and handles pull requests
// with pull.
func startFakeRuntime(t *testing.T, pull http.HandlerFunc) (socket string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), "sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	respondWith := func(status int, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(status)
			_, _ = io.WriteString(w, body)
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/version", respondWith(200, `{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}`))
	mux.HandleFunc("/v1.41/images/", respondWith(404, `{"message": "no such image"}`))
	mux.HandleFunc("/v1.41/images/create", pull)
	mux.HandleFunc("/v1.41/containers/json", respondWith(200, `[]`))
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return socket
}

// startTaskThatPullsImage starts a task whose image the runtime has to pull.
func startTaskThatPullsImage(t *testing.T, socket string, patienceMS int64) *Handle {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	spec := shellSpec(dir, "true")
	spec.Image, spec.RuntimeSocket, spec.RetryTimeoutMS = "r.example/a:1", socket, patienceMS
	return mustStartTask(t, d, dir, spec)
}

func TestPullRetriesWhileRegistryIsDown(t *testing.T) {
	var asked atomic.Int32
	received := make(chan struct{})
	socket := startFakeRuntime(t, func(w http.ResponseWriter, _ *http.Request) {
		if asked.Add(1) == 1 {
			w.WriteHeader(http.StatusInternalServerError)
			_, _ = io.WriteString(w, `{"message": "received unexpected HTTP status: 503 Service Unavailable"}`)
			return
		}
		<-received
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"message": "manifest for r.example/a:1 not found: manifest unknown"}`)
	})
	h := startTaskThatPullsImage(t, socket, 0)
	if s := waitForStatus(t, h, "a wait reason for the registry", func(s Status) bool { return strings.HasPrefix(s.WaitReason, "waiting") }); s.WaitReason != "waiting for registry r.example, which is not responding" {
		t.Errorf("WaitReason = %q, want \"waiting for registry r.example, which is not responding\"", s.WaitReason)
	}
	close(received)
	s := waitForStatus(t, h, "an exit", func(s Status) bool { return s.Exit != nil })
	want := "image r.example/a:1 was not found in registry r.example (check the image name and tag)"
	if s.Exit.Reason != want || s.Exit.Blameless || s.WaitReason != "" || asked.Load() != 2 {
		t.Errorf("the task ended with %+v after %d pulls with WaitReason %q, want a job failure %q after 2 pulls",
			s.Exit, asked.Load(), s.WaitReason, want)
	}
}

func TestPullRetriesStopAtTimeout(t *testing.T) {
	socket := startFakeRuntime(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
		_, _ = io.WriteString(w, `{"message": "dial tcp 192.0.2.1:443: connect: connection refused"}`)
	})
	end := waitForTaskExit(t, startTaskThatPullsImage(t, socket, 1))
	if !end.Blameless || !strings.HasPrefix(end.Reason, "registry r.example is unreachable, and image r.example/a:1 is not on node n1: ") {
		t.Errorf("the task ended with %+v, want a blameless failure because the registry is unreachable", end)
	}
}

func TestHangingPullIsReportedAndEndsOnStop(t *testing.T) {
	for name, end := range map[string]func(*Handle){"stop": (*Handle).Stop, "kill": (*Handle).Kill} {
		t.Run(name, func(t *testing.T) {
			started, canceled := make(chan struct{}), make(chan struct{})
			h := startTaskThatPullsImage(t, startFakeRuntime(t, func(_ http.ResponseWriter, r *http.Request) {
				close(started)
				<-r.Context().Done()
				close(canceled)
			}), 0)
			if s := waitForStatus(t, h, "a wait reason", func(s Status) bool { return s.WaitReason != "" }); s.WaitReason != "pulling image r.example/a:1" {
				t.Errorf("WaitReason = %q, want \"pulling image r.example/a:1\"", s.WaitReason)
			}
			<-started
			end(h)
			<-canceled
			if s := waitForStatus(t, h, "an exit", func(s Status) bool { return s.Exit != nil }); s.Exit.State != Stopped || s.WaitReason != "" {
				t.Errorf("the task ended with %+v and WaitReason %q, want state Stopped and no wait reason", s.Exit, s.WaitReason)
			}
		})
	}
}
