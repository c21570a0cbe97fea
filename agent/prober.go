package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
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

const loopbackAddr = "127.0.0.1"

// prober runs HTTP, TCP and exec probes against the tasks on this host. Package probe decides which
// probes to run and evaluates the results.
type prober struct {
	host       string // address at which gateways reach the tasks
	isExternal bool   // host is a non-loopback IP address
	client     http.RoundTripper
}

func newProber(host string) *prober {
	// Each probe uses a new connection. An idle connection would occupy a slot in a server that
	// allows few, and would not show whether the server accepts new connections.
	ip := net.ParseIP(host)
	return &prober{host: host, isExternal: ip != nil && !ip.IsLoopback(), client: &http.Transport{DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: maxProbeHeaderBytes}}
}

// runProbe runs one probe against the task in dir. A startup probe fails if an unrelated process
// holds the port, because that process could respond as if the task were ready.
func (p *prober) runProbe(ctx context.Context, dir string, q probe.Spec) probe.Result {
	a := p.dispatchProbe(ctx, dir, q)
	if a.OK && q.Kind == probe.Startup && q.Port > 0 && isPortHeldByOlderProcess(dir, q.Port) {
		return failedProbe("reached another program, which was listening on port %d before the task started", q.Port)
	}
	if a.OK && q.KeyCheck.Path != "" && p.rejectsGatewayKey(ctx, q) {
		return failedProbe("passed, but the engine requires an API key that llmos does not know (set the key with --api-key in the service's command, or remove the key)")
	}
	return a
}

// rejectsGatewayKey reports whether the task's inference engine would answer every request of a
// gateway with status 401.
func (p *prober) rejectsGatewayKey(ctx context.Context, q probe.Spec) bool {
	ctx, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	q.Path, q.Port = q.KeyCheck.Path, q.KeyCheck.Port
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.targetAddr(q)+q.Path, nil)
	if err != nil {
		return false
	}
	if q.KeyCheck.Key != "" {
		request.Header.Set("Authorization", "Bearer "+q.KeyCheck.Key)
	}
	status, err := p.fetchStatus(request)
	return err == nil && status == http.StatusUnauthorized
}

func (p *prober) fetchStatus(request *http.Request) (int, error) {
	request.Header.Set("User-Agent", "llmos-probe")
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
	case q.Path != "":
		return p.probeHTTP(ctx, q)
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", p.targetAddr(q))
	if err != nil {
		return p.classifyConnError(ctx, q, err)
	}
	conn.Close()
	return probe.Result{OK: true}
}

func (p *prober) targetAddr(q probe.Spec) string {
	return net.JoinHostPort(p.host, strconv.Itoa(q.Port))
}

func failedProbe(format string, args ...any) probe.Result {
	return probe.Result{Message: fmt.Sprintf(format, args...)}
}

func inconclusiveProbe(format string, args ...any) probe.Result {
	return probe.Result{Inconclusive: true, Message: fmt.Sprintf(format, args...)}
}

// probeHTTP runs an HTTP probe. A redirect counts as success and is not followed.
func (p *prober) probeHTTP(ctx context.Context, q probe.Spec) probe.Result {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.targetAddr(q)+q.Path, nil)
	if err != nil {
		return failedProbe("is not a valid HTTP request: %v", err)
	}
	status, err := p.fetchStatus(request)
	if err != nil {
		return p.classifyConnError(ctx, q, err)
	}
	if status < 200 || status > 399 {
		return failedProbe("returned status %d", status)
	}
	return probe.Result{OK: true}
}

// classifyConnError converts a connection error to a probe result with a readable message.
func (p *prober) classifyConnError(ctx context.Context, q probe.Spec, err error) probe.Result {
	to := ""
	if q.Path != "" {
		to = fmt.Sprintf(" on port %d", q.Port)
	}
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.ENOBUFS):
		return inconclusiveProbe("could not be probed: %v", err) // local resource exhaustion
	case errors.Is(err, syscall.ECONNREFUSED):
		if p.listensOnLoopbackOnly(ctx, q) {
			return failedProbe("accepts connections%s only from localhost (make the program listen on 0.0.0.0)", to)
		}
		if q.Path == "" {
			return failedProbe("refused the connection")
		}
		return failedProbe("could not connect%s", to)
	case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
		return failedProbe("did not respond%s within %s", to, q.Timeout)
	}
	return failedProbe("failed%s: %s", to, rootCauseText(err))
}

// listensOnLoopbackOnly reports whether a port that refused a connection on the external address
// accepts connections on loopback.
func (p *prober) listensOnLoopbackOnly(ctx context.Context, q probe.Spec) bool {
	if !p.isExternal {
		return false
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort(loopbackAddr, strconv.Itoa(q.Port)))
	if err != nil {
		return false
	}
	conn.Close()
	return true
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
