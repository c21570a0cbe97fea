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

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// echoServerProgram is a fake model server that responds to every chat request with $WORD after a
// short delay. It exits immediately if $WORD is "broken".
const echoServerProgram = `import http.server, json, os, sys, time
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

// serviceLoad sends a continuous stream of requests to a service through every gateway, and counts
// the responses.
type serviceLoad struct {
	gateways []string
	key      string
	workers  sync.WaitGroup

	mu        sync.Mutex
	responses map[string]int
}

func (c *serviceLoad) run(ctx context.Context, n int) {
	for i := range n {
		c.workers.Go(func() {
			for ctx.Err() == nil {
				got := c.sendRequest(c.gateways[i%len(c.gateways)])
				c.mu.Lock()
				c.responses[got]++
				c.mu.Unlock()
			}
		})
	}
}

// sendRequest sends one chat request through a gateway, and returns the response word or the error
// text.
func (c *serviceLoad) sendRequest(gateway string) (outcome string) {
	req, err := http.NewRequest("POST", "http://"+gateway+"/v1/chat/completions", strings.NewReader(`{"model":"echo","messages":[{"role":"user","content":"hello"}]}`))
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

// takeResponses returns the response counts since the previous call.
func (c *serviceLoad) takeResponses() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	got := c.responses
	c.responses = map[string]int{}
	return got
}

// killReplica kills the process of one replica and returns the replica's name.
func killReplica(t *testing.T, c *testCluster) string {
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
	t.Fatalf("the task processes %v include no replica, want one", c.TaskProcesses())
	return ""
}

// TestServiceRolloutDropsNoRequests sends requests while a service loses a replica, rolls out a new
// revision, rolls back a broken revision and is scaled. No request may fail.
func TestServiceRolloutDropsNoRequests(t *testing.T) {
	skipIfShort(t)
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("the test's server requires python3")
	}
	var gateways []string
	for range 3 {
		gateways = append(gateways, fixture.FreeAddr(t))
	}
	c := startClusterWith(t, rig.Config{Servers: 3, Agents: 2, Devices: "none",
		ServerArgs: func(i int) []string { return []string{"--gateway", gateways[i]} }}, testTimeout)
	serve := func(word string) commandResult {
		return runCLI(t, c, "serve", "--name", "echo", "--replicas", "2", "--env", "WORD="+word, "--cpu", "100m", "--workdir", "/", "--", "python3", "-c", echoServerProgram)
	}
	why := func(wants string) {
		t.Helper()
		c.WaitForStdout(wants, "why", "-v", "echo")
	}
	if s := serve("one"); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	load := &serviceLoad{gateways: gateways, responses: map[string]int{}, key: strings.TrimSpace(runCLI(t, c, "key", "create", "--name", "test", "--quiet").stdout)}
	loadCtx, stop := context.WithCancel(c.Ctx)
	defer load.workers.Wait()
	defer stop()
	load.run(loadCtx, 8)
	waitForResponses := func(words ...string) {
		t.Helper()
		got := load.takeResponses()
		wait.For(t, fmt.Sprint("the responses ", words), func() bool { // a new replica may not have received a request yet
			for word, n := range load.takeResponses() {
				got[word] += n
			}
			return !slices.ContainsFunc(words, func(word string) bool { return got[word] == 0 })
		})
		delete(got, "one") // a draining replica may still return the old word
		delete(got, "two")
		if len(got) > 0 {
			t.Errorf("the service returned the errors %v, want none", got)
		}
		t.Logf("received the responses %v", words)
	}

	killed := killReplica(t, c)
	why("replica " + killed + " exited")
	why("2 of 2 replicas ready")
	waitForResponses("one")

	if s := serve("two"); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	waitForResponses("one", "two")

	serve("broken")
	why("revision 3 was rolled back")
	why("2 of 2 replicas ready")
	waitForResponses("two")

	if s := runCLI(t, c, "scale", "echo", "3"); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	why("3 of 3 replicas ready")
	if s := runCLI(t, c, "scale", "echo", "1"); s.code != 0 {
		t.Fatalf("llmos returned %v, want exit code 0", s)
	}
	why("1 of 1 replica ready")
	waitForResponses("two")
}
