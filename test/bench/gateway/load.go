package main

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"llmos/test/bench/stats"
)

// ioTimeout limits dialing and I/O on a connection.
const ioTimeout = time.Minute

// shortPrompt is the messages member of a request of about 1 kB.
var shortPrompt = `[{"role":"user","content":"` + strings.Repeat("The gateway is the door. ", 40) + `"}]`

// agentPrompt returns a messages member of about size bytes. Like the conversation of a coding agent, it
// alternates between prose and source code, which has many escape sequences.
func agentPrompt(size int) string {
	prose := strings.Repeat(`The test fails because the parser drops the last field — I will read the file first.\n`, 8)
	code := strings.Repeat(`def read_field(record, name):\n    if name not in record.fields:\n        raise KeyError(f\"no field {name}\")\n    return record.fields[name]\n\n`, 20)
	turn := `{"role":"assistant","content":"` + prose + `"},{"role":"tool","tool_call_id":"1","content":"` + code + `"},`
	return "[" + strings.Repeat(turn, (size+len(turn)/2)/len(turn)) + `{"role":"user","content":"Continue."}]`
}

// buildRequest returns a chat completion request like that of OpenAI's Python client. more is appended to
// the JSON fields.
func buildRequest(messages, more string) []byte {
	body := `{"messages":` + messages + `,"model":"null"` + more + `}`
	return []byte("POST /v1/chat/completions HTTP/1.1\r\nHost: bench\r\nAccept-Encoding: gzip, deflate\r\nConnection: keep-alive\r\n" +
		"Accept: application/json\r\nContent-Type: application/json\r\nUser-Agent: OpenAI/Python 1.90.0\r\nX-Stainless-Lang: python\r\n" +
		"X-Stainless-Package-Version: 1.90.0\r\nX-Stainless-OS: Linux\r\nX-Stainless-Arch: x64\r\nX-Stainless-Runtime: CPython\r\n" +
		"Authorization: Bearer " + benchKey + "\r\nX-Stainless-Retry-Count: 0\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n" + body)
}

// clientConn is a connection that repeats one request. All responses have the same length, so the
// client needs little CPU compared with the proxy.
type clientConn struct {
	net.Conn
	request     []byte
	responseLen int
	buf         []byte
	reader      *bufio.Reader // set for a proxy that rewrites responses
}

func dial(addr string, request []byte) (*clientConn, error) {
	nc, err := net.DialTimeout("tcp", addr, ioTimeout)
	if err != nil {
		return nil, err
	}
	_ = nc.SetDeadline(time.Now().Add(ioTimeout))
	return &clientConn{Conn: nc, request: request, buf: make([]byte, 8<<10)}, nil
}

var errBadResponse = errors.New("the answer is not what the replica says")

// call sends one request and reads the response. The first response determines the expected length
// of later responses.
func (c *clientConn) call() error {
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	if c.reader != nil {
		return c.readAnyResponse()
	}
	got := 0
	for got == 0 || c.responseLen == 0 || got < c.responseLen {
		n, err := c.Read(c.buf[got:])
		if err != nil {
			return err
		}
		got += n
		if c.responseLen == 0 {
			c.responseLen = responseLength(c.buf[:got])
			if c.responseLen > 0 && got >= c.responseLen {
				break
			}
		}
	}
	if got != c.responseLen || !bytes.HasPrefix(c.buf, []byte("HTTP/1.1 200 ")) || !bytes.HasSuffix(c.buf[:got], []byte(responseBody)) {
		return fmt.Errorf("%w: %q", errBadResponse, c.buf[:got])
	}
	return nil
}

// responseLength returns the total length of the response that starts in b, or 0 if the header is
// incomplete.
func responseLength(b []byte) int {
	end := bytes.Index(b, []byte("\r\n\r\n"))
	if end < 0 {
		return 0
	}
	return end + 4 + len(responseBody)
}

// measureLatency measures the latency of sequential requests. It alternates between the targets on
// every request, so other load affects them equally.
func measureLatency(ways []*target, calls int) error {
	lines, took := make([]*clientConn, len(ways)), make([][]time.Duration, len(ways))
	for i, w := range ways {
		l, err := w.dial(buildRequest(shortPrompt, ""))
		if err != nil {
			return err
		}
		defer l.Close()
		lines[i] = l
	}
	for range calls {
		for i, l := range lines {
			began := time.Now()
			if err := l.call(); err != nil {
				return fmt.Errorf("%s: %w", ways[i].name, err)
			}
			took[i] = append(took[i], time.Since(began))
		}
	}
	for i, w := range ways {
		w.p50 = append(w.p50, stats.Median(took[i]))
		w.p99 = append(w.p99, stats.Quantile(took[i], 0.99))
	}
	return nil
}

// measureThroughput measures the request rate and the proxy's CPU time per request.
func (t *target) measureThroughput(o options, request []byte) error {
	before, began := cpuTime(t.pid), time.Now()
	done, err := sendConcurrently(t, o, request)
	if err != nil {
		return err
	}
	t.rate = append(t.rate, float64(done)/time.Since(began).Seconds())
	t.cpu = append(t.cpu, micros(cpuTime(t.pid)-before)/float64(done))
	return nil
}

// sendConcurrently sends requests over o.conns connections and returns the number of responses.
func sendConcurrently(t *target, o options, request []byte) (int, error) {
	counts, errs := make([]int, o.conns), make([]error, o.conns)
	var running sync.WaitGroup
	until := time.Now().Add(o.duration)
	for i := range o.conns {
		running.Go(func() {
			l, err := t.dial(request)
			if err != nil {
				errs[i] = err
				return
			}
			defer l.Close()
			for time.Now().Before(until) && errs[i] == nil {
				errs[i] = l.call()
				counts[i]++
			}
		})
	}
	running.Wait()
	sum := 0
	for _, n := range counts {
		sum += n
	}
	return sum, errors.Join(errs...)
}

// runStreams requests n streams and reads each to the end.
func runStreams(addr string, n, conns int) error {
	errs := make([]error, conns)
	var running sync.WaitGroup
	for i := range conns {
		running.Go(func() {
			l, err := dial(addr, buildRequest(shortPrompt, `,"stream":true`))
			if err != nil {
				errs[i] = err
				return
			}
			defer l.Close()
			for range n / conns {
				_ = l.SetDeadline(time.Now().Add(ioTimeout))
				if errs[i] = l.stream("0\r\n\r\n"); errs[i] != nil {
					return
				}
			}
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// stream requests a stream and reads until the received data ends with end.
func (c *clientConn) stream(end string) error {
	if _, err := c.Write(c.request); err != nil {
		return err
	}
	got := 0
	for !bytes.HasSuffix(c.buf[:got], []byte(end)) {
		if got > len(c.buf)/2 {
			got = copy(c.buf, c.buf[got-len(end):got])
		}
		n, err := c.Read(c.buf[got:])
		if err != nil {
			return fmt.Errorf("after %q: %w", c.buf[:got], err)
		}
		got += n
	}
	return nil
}

// openIdleStreams opens n streams that each deliver one token and then stay idle.
func openIdleStreams(addr string, n int) ([]io.Closer, error) {
	var out []io.Closer
	for range n {
		l, err := dial(addr, buildRequest(shortPrompt, `,"stream":true,"idle":true`))
		if err != nil {
			return out, err
		}
		out = append(out, l)
		if err := l.stream("\n\n\r\n"); err != nil {
			return out, err
		}
	}
	return out, nil
}

// cpuTime returns the CPU time used by a process and its children, or 0 if pid is 0.
func cpuTime(pid int) time.Duration {
	const tick = 10 * time.Millisecond // unit of CPU time in /proc
	sum := time.Duration(0)
	for _, p := range withChildren(pid) {
		raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p))
		fields := strings.Fields(string(raw[bytes.LastIndexByte(raw, ')')+1:]))
		if len(fields) < 13 {
			continue
		}
		user, _ := strconv.Atoi(fields[11])
		system, _ := strconv.Atoi(fields[12])
		sum += time.Duration(user+system) * tick
	}
	return sum
}

// withChildren returns pid and the PIDs of its children. nginx handles requests in child processes.
func withChildren(pid int) []int {
	if pid == 0 {
		return nil
	}
	out := []int{pid}
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
	for _, f := range strings.Fields(string(children)) {
		if p, err := strconv.Atoi(f); err == nil {
			out = append(out, p)
		}
	}
	return out
}

// rss returns the resident memory of a process in MiB.
func rss(pid int) float64 {
	raw, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	for l := range strings.Lines(string(raw)) {
		if rest, ok := strings.CutPrefix(l, "VmRSS:"); ok {
			kib, _ := strconv.Atoi(strings.Fields(rest)[0])
			return float64(kib) / 1024
		}
	}
	return 0
}
