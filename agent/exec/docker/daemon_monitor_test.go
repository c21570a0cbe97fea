package docker

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"llmos/agent/exec/starterror"
)

// stoppableRuntime is a fake runtime that can shut down as Docker does: it first stops accepting
// connections, and closes the existing connections only when it exits.
type stoppableRuntime struct {
	listener net.Listener
	server   *http.Server
	client   *Client
}

func startStoppableRuntime(t *testing.T, info string) *stoppableRuntime {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/version", textResponseHandler(200, `{"ApiVersion": "1.41", "MinAPIVersion": "1.12"}`))
	mux.HandleFunc("/v1.41/_ping", textResponseHandler(200, "OK"))
	mux.HandleFunc("/v1.41/info", textResponseHandler(200, info))
	e := &stoppableRuntime{listener: l, server: &http.Server{Handler: mux}}
	go func() { _ = e.server.Serve(l) }()
	t.Cleanup(func() { e.server.Close() })
	if e.client, err = Dial(context.Background(), l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.client.Close)
	return e
}

func TestMonitorDetectsDaemonState(t *testing.T) {
	const timeout = time.Minute
	for _, c := range []struct {
		name, info string
		leave      func(*stoppableRuntime)
		want       DaemonState
	}{
		{"it is there", `{}`, func(*stoppableRuntime) {}, DaemonRunning},
		{"it takes no new connection", `{}`, func(e *stoppableRuntime) { e.listener.Close() }, DaemonStopping},
		{"it has gone", `{}`, func(e *stoppableRuntime) { e.server.Close() }, DaemonStopping},
		{"its containers run on", `{"LiveRestoreEnabled": true}`, func(e *stoppableRuntime) { e.server.Close() }, DaemonUnreachable},
	} {
		t.Run(c.name, func(t *testing.T) {
			e := startStoppableRuntime(t, c.info)
			p := e.client.MonitorDaemon()
			defer p.Close()
			p.checkLiveRestore()
			c.leave(e)
			if got := p.State(timeout); got != c.want {
				t.Errorf("DaemonMonitor.State() = %d, want %d", got, c.want)
			}
		})
	}
	if (*DaemonMonitor)(nil).State(timeout) != DaemonRunning {
		t.Errorf("State() of a nil DaemonMonitor = %d, want DaemonRunning", (*DaemonMonitor)(nil).State(timeout))
	}
	long := &DaemonMonitor{downSince: time.Now().Add(-time.Hour)}
	if got := long.State(timeout); got != DaemonUnreachable {
		t.Errorf("State() for a runtime that was down for an hour = %d, want DaemonUnreachable", got)
	}
}

func TestWatcherDetectsDockerDaemonExit(t *testing.T) {
	e := startStoppableRuntime(t, `{}`)
	gone, err := e.client.WatchDisconnect(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	select {
	case <-gone:
		t.Fatal("WatchDisconnect() fired while the runtime was up, want no signal")
	default:
	}
	e.server.Close()
	<-gone
	if _, err := e.client.WatchDisconnect(context.Background()); starterror.Classify(err) != (starterror.Class{Source: starterror.Runtime, Transient: true}) {
		t.Errorf("WatchDisconnect() for a stopped runtime returned %v with the class %+v, want a transient runtime error",
			err, starterror.Classify(err))
	}
}

// If the runtime dies during an image pull, the failure is not the registry's fault.
func TestInterruptedPullIsBlamedOnRuntime(t *testing.T) {
	c := newClientWithFakeRuntime(t, map[string]http.HandlerFunc{"/images/create": func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"status": "Pulling"}`+"\n")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}})
	if err := c.Pull(context.Background(), "busybox", "", func(PullProgress) {}); starterror.Classify(err).Source != starterror.Runtime {
		t.Errorf("an interrupted Pull() returned %v with the class %+v, want a runtime error", err, starterror.Classify(err))
	}
}
