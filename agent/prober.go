package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec"
	"llmos/agent/probe"
)

// Limits for a single probe.
const (
	maxProbeBodyBytes   = 10 << 10 // response bytes read, so that the task does not get a broken pipe
	maxProbeHeaderBytes = 64 << 10
	maxProbeOutputBytes = 256                    // trailing bytes of command output kept
	probeDrainTimeout   = 100 * time.Millisecond // time to wait for output after the command exits
)

// prober runs HTTP, TCP and exec probes against the tasks on this host. Package probe decides which
// probes to run and evaluates the results.
type prober struct {
	hosts  []string // IP addresses at which gateways reach the tasks; at least one
	client http.RoundTripper
}

func newProber(hosts ...string) *prober {
	// Each probe uses a new connection. An idle connection would occupy a slot in a server that
	// allows few, and would not show whether the server accepts new connections.
	return &prober{hosts: hosts, client: &http.Transport{DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: maxProbeHeaderBytes}}
}

// runProbe runs one probe against the task in dir. A startup probe fails if an unrelated process
// holds the port, because that process could respond as if the task were ready.
func (p *prober) runProbe(ctx context.Context, dir string, q probe.Spec) probe.Result {
	if q.PauseCheck.First {
		if paused := p.checkPause(ctx, q.PauseCheck); paused.Paused {
			return paused
		}
	}
	a := p.dispatchProbe(ctx, dir, q)
	if q.PauseCheck.Path != "" && !q.PauseCheck.First {
		if paused := p.checkPause(ctx, q.PauseCheck); paused.Paused {
			return paused
		}
	}
	if a.OK && q.Kind == probe.Startup && q.Port > 0 && isPortHeldByOlderProcess(dir, q.Port) {
		a.OK, a.Message = false, fmt.Sprintf("reached another program, which was listening on port %d before the task started", q.Port)
	}
	if a.OK && q.KeyCheck.Path != "" && p.rejectsGatewayKey(ctx, q) {
		a.OK, a.Message = false, "passed, but the engine requires an API key that llmos does not know (set the key with --api-key in the service's command, or remove the key)"
	}
	return a
}

// checkPause returns a result with Paused set if the task's inference engine reports that it cannot generate.
func (p *prober) checkPause(ctx context.Context, c probe.PauseCheck) probe.Result {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	for _, host := range p.hosts {
		addr := net.JoinHostPort(host, strconv.Itoa(c.Port))
		if status, err := p.fetchStatus(ctx, addr, c.Path, ""); err == nil {
			return probe.Result{Paused: status == http.StatusServiceUnavailable, Addr: addr, Message: "returned status 503 (the engine is paused or cannot generate)"}
		}
	}
	return probe.Result{}
}

// rejectsGatewayKey reports whether the task's inference engine would answer every request of a
// gateway with status 401.
func (p *prober) rejectsGatewayKey(ctx context.Context, q probe.Spec) bool {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	for _, host := range p.hosts {
		status, err := p.fetchStatus(ctx, net.JoinHostPort(host, strconv.Itoa(q.KeyCheck.Port)), q.KeyCheck.Path, q.KeyCheck.Key)
		if err == nil {
			return status == http.StatusUnauthorized
		}
	}
	return false
}

// fetchStatus sends a GET request and returns the response's status. An empty key is not sent.
func (p *prober) fetchStatus(ctx context.Context, addr, path, key string) (int, error) {
	origin := url.URL{Scheme: "http", Host: addr} // escapes the zone of an IPv6 address
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, origin.String()+path, nil)
	if err != nil {
		return 0, err
	}
	request.Header.Set("User-Agent", "llmos-probe")
	if key != "" {
		request.Header.Set("Authorization", "Bearer "+key)
	}
	resp, err := p.client.RoundTrip(request)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, maxProbeBodyBytes)
	return resp.StatusCode, nil
}

func (p *prober) dispatchProbe(parent context.Context, dir string, q probe.Spec) probe.Result {
	ctx, cancel := context.WithTimeout(parent, q.Timeout)
	defer cancel()
	switch {
	case len(q.Command) > 0:
		return probeExec(ctx, dir, q)
	case q.Port == 0:
		return failedProbe("is not a port of the task's role")
	}
	// A gateway that dials a host name also tries each address until one accepts the connection.
	var first probe.Result
	for i, host := range p.hosts {
		addr := net.JoinHostPort(host, strconv.Itoa(q.Port))
		a, err := p.probeAddr(ctx, q, addr)
		if err != nil {
			a = p.classifyConnError(ctx, dir, q, err)
		}
		a.Addr = addr
		if !a.Inconclusive && !errors.Is(err, syscall.ECONNREFUSED) {
			return a
		}
		if i == 0 {
			first = a
		}
	}
	return first
}

func failedProbe(format string, args ...any) probe.Result {
	return probe.Result{Message: fmt.Sprintf(format, args...)}
}

func inconclusiveProbe(format string, args ...any) probe.Result {
	return probe.Result{Inconclusive: true, Message: fmt.Sprintf(format, args...)}
}

// probeAddr runs an HTTP or TCP probe against addr. It returns an error if there is no response. An
// HTTP redirect counts as success and is not followed.
func (p *prober) probeAddr(ctx context.Context, q probe.Spec, addr string) (probe.Result, error) {
	if q.Path == "" {
		err := dialAndClose(ctx, addr)
		return probe.Result{OK: err == nil}, err
	}
	status, err := p.fetchStatus(ctx, addr, q.Path, "")
	if err != nil {
		return probe.Result{}, err
	}
	if status < 200 || status > 399 {
		return failedProbe("returned status %d", status), nil
	}
	return probe.Result{OK: true}, nil
}

func dialAndClose(ctx context.Context, addr string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}
	return err
}

// classifyConnError converts a connection error to a probe result with a readable message.
func (p *prober) classifyConnError(ctx context.Context, dir string, q probe.Spec, err error) probe.Result {
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.ENOBUFS):
		return inconclusiveProbe("could not be probed: %s", rootCauseText(err)) // local resource exhaustion
	case errors.Is(err, syscall.ECONNREFUSED):
		if p.listensOnLocalhost(ctx, dir, q.Port) {
			return failedProbe("refused the connection (the port is open on %s; make the program listen on $LLMOS_HOST)", loopbackAddr)
		}
		return failedProbe("refused the connection")
	case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
		return failedProbe("did not respond within %s", q.Timeout)
	}
	return failedProbe("failed: %s", rootCauseText(err))
}

// listensOnLocalhost reports whether a port that refused a probe accepts connections on 127.0.0.1.
func (p *prober) listensOnLocalhost(ctx context.Context, dir string, port int) bool {
	if slices.Contains(p.hosts, loopbackAddr) || dialAndClose(ctx, net.JoinHostPort(loopbackAddr, strconv.Itoa(port))) != nil {
		return false
	}
	// Another agent on this host can give the same port number to one of its tasks.
	_, err := exec.FindListenAddr(dir, port)
	return err == nil
}

// rootCauseText returns the text of the innermost error, which omits the addresses and ports that
// vary between probes.
func rootCauseText(err error) string {
	for next := errors.Unwrap(err); next != nil; next = errors.Unwrap(err) {
		err = next
	}
	return err.Error()
}

// probeExec runs the probe command inside the task, as "llmos exec" does.
func probeExec(ctx context.Context, dir string, q probe.Spec) probe.Result {
	until, _ := ctx.Deadline()
	session, err := exec.StartInTask(dir, exec.ExecRequest{Command: q.Command, Deadline: until.Add(probeDrainTimeout)})
	if code, known := exec.StartErrorCode(err); known && code != exec.ExitCannotStart {
		return failedProbe("could not be started: %v", err)
	}
	if err != nil { // the task has too many exec sessions or is exiting
		return inconclusiveProbe("could not be started: %v", err)
	}
	defer session.Close()
	stop := context.AfterFunc(ctx, session.Close)
	defer stop()
	_ = session.CloseStdin()
	outputs := make(chan string, 2)
	go func() { outputs <- readTail(session.Stdout) }()
	go func() { outputs <- readTail(session.Stderr) }()
	code, err := session.Wait()
	switch {
	case ctx.Err() != nil:
		return failedProbe("did not exit within %s", q.Timeout)
	case err != nil:
		return inconclusiveProbe("returned no exit status: %v", err)
	case code == 0:
		return probe.Result{OK: true}
	}
	if line := lastOutputLine(outputs); line != "" {
		return failedProbe("exited with code %d (%s)", code, line)
	}
	return failedProbe("exited with code %d", code)
}

// readTail reads r to the end and returns the last maxProbeOutputBytes bytes.
func readTail(r io.Reader) string {
	var stored []byte
	for buf := make([]byte, 4<<10); ; {
		n, err := r.Read(buf)
		stored = append(stored, buf[:n]...)
		stored = append(stored[:0], stored[max(0, len(stored)-maxProbeOutputBytes):]...)
		if err != nil {
			return string(stored)
		}
	}
}

// lastOutputLine returns the last line that a command wrote to stdout or stderr. It waits at most
// probeDrainTimeout, because background processes may keep the pipes open.
func lastOutputLine(outputs <-chan string) (line string) {
	timeout := time.After(probeDrainTimeout)
	for range 2 {
		select {
		case text := <-outputs:
			lines := strings.Split(strings.TrimSpace(strings.ToValidUTF8(text, "")), "\n")
			if last := strings.TrimSpace(lines[len(lines)-1]); last != "" {
				line = last
			}
		case <-timeout:
			return line
		}
	}
	return line
}
