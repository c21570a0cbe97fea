package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"llmos/test/rig"
)

// echo is a fake model server that responds to every chat request with $WORD after a short delay.
// It exits immediately if $WORD is "broken".
const echo = `import http.server, json, os, sys, time
word = os.environ["WORD"]
if word == "broken": sys.exit("there is no model")
class H(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self): self.answer(b"ok")
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        time.sleep(0.05)
        self.answer(json.dumps({"object": "chat.completion", "choices": [{"index": 0, "message": {"role": "assistant", "content": word}}],
                                "usage": {"prompt_tokens": 1, "completion_tokens": 1}}).encode())
    def answer(self, body):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *a): pass
http.server.ThreadingHTTPServer(("", int(os.environ["LLMOS_PORT_HTTP"])), H).serve_forever()`

// callers sends a continuous stream of requests to a service through every gateway, and counts the
// responses.
type callers struct {
	doors []string
	key   string
	ended sync.WaitGroup

	mu      sync.Mutex
	answers map[string]int
}

func (c *callers) run(ctx context.Context, n int) {
	for i := range n {
		c.ended.Go(func() {
			for ctx.Err() == nil {
				got := c.ask(c.doors[i%len(c.doors)])
				c.mu.Lock()
				c.answers[got]++
				c.mu.Unlock()
			}
		})
	}
}

// ask sends one chat request through a gateway, and returns the response word or the error text.
func (c *callers) ask(door string) string {
	req, err := http.NewRequest("POST", "http://"+door+"/v1/chat/completions", strings.NewReader(`{"model":"echo","messages":[{"role":"user","content":"hello"}]}`))
	if err != nil {
		return err.Error()
	}
	req.Header.Set("Authorization", "Bearer "+c.key)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	for _, word := range []string{"one", "two"} {
		if err == nil && resp.StatusCode == http.StatusOK && bytes.Contains(body, []byte(`"`+word+`"`)) {
			return word
		}
	}
	return fmt.Sprintf("%s: %v: %s", resp.Status, err, body)
}

// take returns the response counts since the previous call.
func (c *callers) take() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	got := c.answers
	c.answers = map[string]int{}
	return got
}

// killReplica kills the process of one replica and returns the replica's name.
func killReplica(t *testing.T, c *rig.Cluster) string {
	t.Helper()
	for _, p := range c.TaskProcesses() {
		_, number, _ := strings.Cut(p, ":")
		command, _ := os.ReadFile(filepath.Join("/proc", number, "cmdline"))
		environ, _ := os.ReadFile(filepath.Join("/proc", number, "environ"))
		pid, err := strconv.Atoi(number)
		if err != nil || !bytes.HasPrefix(command, []byte("python3\x00")) {
			continue
		}
		for v := range bytes.SplitSeq(environ, []byte{0}) {
			if id, ok := bytes.CutPrefix(v, []byte("LLMOS_JOB_ID=")); ok && syscall.Kill(pid, syscall.SIGKILL) == nil {
				return string(id)
			}
		}
	}
	t.Fatalf("no replica runs among %v", c.TaskProcesses())
	return ""
}

// TestServiceRolloutDropsNoRequests sends requests while a service loses a replica, rolls out a new
// revision, rolls back a broken revision and is scaled. No request may fail.
func TestServiceRolloutDropsNoRequests(t *testing.T) {
	slow(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's model is written in Python, and there is none")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var doors []string
	for range 3 {
		port, err := rig.FreePort()
		if err != nil {
			t.Fatal(err)
		}
		doors = append(doors, "127.0.0.1:"+strconv.Itoa(port))
	}
	c, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 3, Agents: 2, Devices: "none", Timing: "fast",
		ServerArgs: func(i int) []string { return []string{"--gateway", doors[i]} }})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	serve := func(word string) said {
		return llmos(t, c, "serve", "--name", "echo", "--replicas", "2", "--env", "WORD="+word, "--cpu", "100m", "--workdir", "/", "--", "python3", "-c", echo)
	}
	why := func(wants string) {
		t.Helper()
		waitFor(t, wants, func() bool { return strings.Contains(llmos(t, c, "why", "-v", "echo").out, wants) })
	}
	if s := serve("one"); s.code != 0 {
		t.Fatal(s.out, s.err)
	}
	load := &callers{doors: doors, answers: map[string]int{}, key: strings.TrimSpace(llmos(t, c, "key", "create", "--name", "test", "--quiet").out)}
	asking, stop := context.WithCancel(ctx)
	defer load.ended.Wait()
	defer stop()
	load.run(asking, 8)
	sees := func(words ...string) {
		t.Helper()
		got := load.take()
		waitFor(t, fmt.Sprint("answers ", words), func() bool { // a new replica may not have received a request yet
			for word, n := range load.take() {
				got[word] += n
			}
			return !slices.ContainsFunc(words, func(word string) bool { return got[word] == 0 })
		})
		delete(got, "one") // a draining replica may still return the old word
		delete(got, "two")
		if len(got) > 0 {
			t.Errorf("requests failed: %v", got)
		}
		t.Logf("%v answered", words)
	}

	killed := killReplica(t, c)
	why("replica " + killed + " exited")
	why("2 of 2 replicas ready")
	sees("one")

	if s := serve("two"); s.code != 0 {
		t.Fatal(s.out, s.err)
	}
	sees("one", "two")

	serve("broken")
	why("revision 3 was rolled back")
	why("2 of 2 replicas ready")
	sees("two")

	if s := llmos(t, c, "scale", "echo", "3"); s.code != 0 {
		t.Fatal(s.out, s.err)
	}
	why("3 of 3 replicas ready")
	if s := llmos(t, c, "scale", "echo", "1"); s.code != 0 {
		t.Fatal(s.out, s.err)
	}
	why("1 of 1 replica ready")
	sees("two")
}
