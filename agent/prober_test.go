package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"llmos/agent/probe"
	pb "llmos/proto/llmos/v1"
)

func parsePort(t *testing.T, addr string) int {
	t.Helper()
	_, text, err := net.SplitHostPort(addr)
	port, perr := strconv.Atoi(text)
	if err = errors.Join(err, perr); err != nil {
		t.Fatal(err)
	}
	return port
}

// TestProberReportsHTTPAndTCPResults runs each kind of network probe against healthy and unhealthy
// servers.
func TestProberReportsHTTPAndTCPResults(t *testing.T) {
	held := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/bad", http.StatusFound)
		case "/bad":
			w.WriteHeader(http.StatusServiceUnavailable)
		case "/endless":
			for r.Context().Err() == nil {
				_, _ = w.Write(make([]byte, 64<<10))
			}
		case "/slow":
			<-held
		case "/cut":
			panic(http.ErrAbortHandler)
		}
	}))
	defer server.Close()
	defer close(held)
	mute, err := net.Listen("tcp", "127.0.0.1:0") // This listener accepts connections but never responds.
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	gone, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	web, closed := parsePort(t, server.Listener.Addr().String()), parsePort(t, gone.Addr().String())
	k := newProber(loopbackAddr)
	for _, c := range []struct {
		path string
		port int
		want string // empty if the probe succeeds
	}{
		{"/fine", web, ""},
		{"/moved", web, ""},
		{"/endless", web, ""},
		{"/bad", web, "returned status 503"},
		{"/cut", web, "failed: EOF"},
		{"/slow", web, "did not respond within 300ms"},
		{"", parsePort(t, mute.Addr().String()), ""},
		{"", closed, "refused the connection"},
		{"/fine", closed, "refused the connection"},
		{"/fine", 0, "is not a port of the task's role"},
	} {
		timeout := 10 * time.Second
		if c.path == "/slow" {
			timeout = 300 * time.Millisecond
		}
		a := k.runProbe(t.Context(), "", probe.Spec{Path: c.path, Port: c.port, Timeout: timeout})
		if a.OK != (c.want == "") || a.Message != c.want || a.Inconclusive {
			t.Errorf("runProbe(path %q, port %d) = %+v, want a conclusive result with the message %q", c.path, c.port, a, c.want)
		}
		if want := fmt.Sprintf("127.0.0.1:%d", c.port); c.port != 0 && a.Addr != want {
			t.Errorf("runProbe(path %q) probed the address %q, want %q", c.path, a.Addr, want)
		}
	}
}

// TestProberTriesEachAddress covers a host name with several addresses, of which the task listens
// on one.
func TestProberTriesEachAddress(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	addr := server.Listener.Addr().String()
	port := parsePort(t, addr)
	for _, c := range []struct {
		hosts, path string
		want        probe.Result
	}{
		{"127.0.0.2 127.0.0.1", "", probe.Result{OK: true, Addr: addr}},
		{"127.0.0.2 127.0.0.1", "/", probe.Result{Message: "returned status 404", Addr: addr}},
		// The listener on 127.0.0.1 does not belong to the task, so the message does not mention it.
		{"127.0.0.2 127.0.0.3", "/", probe.Result{Message: "refused the connection", Addr: fmt.Sprintf("127.0.0.2:%d", port)}},
	} {
		q := probe.Spec{Kind: probe.Readiness, Path: c.path, Port: port, Timeout: time.Minute}
		if got := newProber(strings.Fields(c.hosts)...).runProbe(t.Context(), t.TempDir(), q); got != c.want {
			t.Errorf("runProbe(path %q) on the hosts %s = %+v, want %+v", c.path, c.hosts, got, c.want)
		}
	}
}

// TestProbeSchedulerLimitsConcurrentHungProbes probes many unresponsive tasks. At most
// maxConcurrentProbes probes may run at once, at most one per task, and every task must eventually
// get a result.
func TestProbeSchedulerLimitsConcurrentHungProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tasks = 3*maxConcurrentProbes + 5
		var mu sync.Mutex
		now, most, statuses := map[string]int{}, 0, map[string]probe.Status{}
		a := newProbeScheduler([]string{loopbackAddr}, func(id string, prev, status probe.Status) {
			mu.Lock()
			defer mu.Unlock()
			if prev != statuses[id] {
				t.Errorf("the status callback of task %s got the previous status %+v, want %+v", id, prev, statuses[id])
			}
			statuses[id] = status
		})
		a.runProbe = func(ctx context.Context, dir string, q probe.Spec) probe.Result {
			mu.Lock()
			now[dir]++
			if now[dir] > 1 {
				t.Errorf("task %s has two concurrent probes, want at most one", dir)
			}
			most = max(most, len(now))
			mu.Unlock()
			select {
			case <-ctx.Done():
			case <-time.After(q.Timeout):
			}
			mu.Lock()
			delete(now, dir)
			mu.Unlock()
			return probe.Result{Message: "did not answer"}
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); a.run(ctx) }()
		plan := probe.NewPlan(&pb.ServiceSpec{}, nil, func(string) int { return 8000 })
		for i := range tasks {
			id := strconv.Itoa(i)
			mu.Lock()
			statuses[id] = probe.Status{Started: true, Ready: true}
			mu.Unlock()
			a.addTask(id, id, plan, probe.Status{Started: true, Ready: true})
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		mu.Lock()
		if most != maxConcurrentProbes {
			t.Errorf("the scheduler ran at most %d probes concurrently, want %d", most, maxConcurrentProbes)
		}
		for i := range tasks {
			if status := statuses[strconv.Itoa(i)]; status.Ready || status.UnreadyReason == "" {
				t.Errorf("status of unresponsive task %d = %+v, want unready with a reason", i, status)
			}
		}
		mu.Unlock()
		for i := range tasks {
			a.removeTask(strconv.Itoa(i))
		}
		cancel()
		<-done
	})
}

func TestStartupProbeFailsIfEngineRejectsGatewayKey(t *testing.T) {
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/health" && r.Header.Get("Authorization") != "Bearer right" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer engine.Close()
	const unknownKey = "passed, but the engine requires an API key that llmos does not know (set the key with --api-key in the service's command, or remove the key)"
	for command, want := range map[string]string{"./start.sh": unknownKey, "vllm serve m --api-key right": ""} {
		plan := probe.NewPlan(&pb.ServiceSpec{Engine: "vllm", Readiness: &pb.Probe{HttpPath: "/health", TimeoutMs: 60_000}}, &pb.RoleSpec{Command: strings.Fields(command)},
			func(string) int { return parsePort(t, engine.Listener.Addr().String()) })
		if got := newProber(loopbackAddr).runProbe(t.Context(), t.TempDir(), plan.Startup); got.OK != (want == "") || got.Message != want {
			t.Errorf("startup probe for the command %q = %+v, want the message %q", command, got, want)
		}
	}
}

// TestPausedEngineIsUnreadyAfterOneProbe uses engines whose health path succeeds during a pause. An
// older engine lacks the path that shows a pause.
func TestPausedEngineIsUnreadyAfterOneProbe(t *testing.T) {
	for name, path := range map[string]string{"vllm": "/health_generate", "sglang": "/ready"} {
		statuses := make(chan int, 1)
		engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == path {
				w.WriteHeader(<-statuses)
			}
		}))
		defer engine.Close()
		plan := probe.NewPlan(&pb.ServiceSpec{Engine: name, Readiness: &pb.Probe{HttpPath: "/health", TimeoutMs: 60_000}}, &pb.RoleSpec{},
			func(string) int { return parsePort(t, engine.Listener.Addr().String()) })
		plan.Readiness.PauseCheck.Timeout = time.Minute
		now := time.Now()
		tracker := probe.NewTracker(plan, probe.Status{Started: true, Ready: true}, 0, now)
		for _, status := range []int{200, 503, 503, 200, 404} {
			statuses <- status
			q, _, _ := tracker.NextProbe()
			tracker.RecordResult(q.Kind, newProber(loopbackAddr).runProbe(t.Context(), t.TempDir(), q), now, now)
			got := tracker.Status()
			if got.Ready != (status != 503) || !got.Ready && !strings.Contains(got.UnreadyReason, path+" returned status 503 (the engine is paused") {
				t.Errorf("%s: tracker.Status() after HTTP status %d = %+v, want unready with a pause reason only after 503", name, status, got)
			}
		}
	}
}
