package serve

import (
	"bufio"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// browserTestPage is a web page that calls the gateway with the unmodified OpenAI client from npm,
// and posts the results to its own server.
const browserTestPage = `<!doctype html><script type="module">
import OpenAI, { toFile } from "/openai/index.mjs";
const said = {};
try {
  const client = new OpenAI({ baseURL: "GATEWAY/v1", apiKey: "KEY", dangerouslyAllowBrowser: true, maxRetries: 0 });
  const ask = (more) => client.chat.completions.create({ model: "org/scribe", messages: [{ role: "user", content: "hello" }], ...more });
  said.chat = (await ask({})).choices[0].message.content;
  said.stream = "";
  for await (const c of await ask({ stream: true })) said.stream += c.choices[0].delta.content ?? "";
  said.id = (await ask({}))._request_id.slice(0, 4);
  const file = await client.files.create({ file: await toFile(new Blob(["{}"]), "in.jsonl"), purpose: "batch" });
  said.file = await (await client.files.content(file.id)).text();
  said.deleted = (await client.files.delete(file.id)).deleted;
  said.unknown = await client.models.retrieve("none").catch((err) => err.constructor.name + err.message);
} catch (err) { said.error = String(err); }
await fetch("/said", { method: "POST", body: JSON.stringify(said) });
</script>`

// checkCrossOriginPageCanCallGateway checks that a page from another origin can call the gateway in a browser.
func (s *servingCluster) checkCrossOriginPageCanCallGateway(t *testing.T) {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("chromium is not installed")
	}
	results := make(chan []byte, 1)
	mux := http.NewServeMux()
	mux.Handle("/openai/", http.StripPrefix("/openai/", http.FileServer(http.Dir(filepath.Join(s.root, "bin/engines/node/node_modules/openai")))))
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, strings.NewReplacer("GATEWAY", s.gateways[0], "KEY", s.key).Replace(browserTestPage))
	})
	mux.HandleFunc("/said", func(_ http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		results <- b
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	cmd := exec.CommandContext(s.Ctx, chromium, "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--user-data-dir="+t.TempDir(), server.URL)
	stop := startProcessGroup(t, cmd)
	defer stop()
	out := wait.Receive(t, "the page to post its results", results, nil)
	checkClientResultsEqual(t, out, map[string]any{"chat": "You said: hello", "stream": "You said: hello", "id": "req_", "file": "{}", "deleted": true, "unknown": wantedClientError{"NotFoundError", "available models: org/scribe"}})
}

// startProcessGroup starts a program and returns a function that kills the program and its
// children.
func startProcessGroup(t *testing.T, cmd *exec.Cmd) (stop func()) {
	t.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)
		_ = cmd.Wait()
	}
}

// checkNginxDoesNotBufferStream checks streaming through nginx with Debian's default configuration, in which only the
// paths are changed. The first word of a stream must arrive while the engine is still blocked
// before the second.
func (s *servingCluster) checkNginxDoesNotBufferStream(t *testing.T) {
	installed := filepath.Join(s.root, "bin/engines/nginx")
	conf, err := os.ReadFile(filepath.Join(installed, "etc/nginx/nginx.conf"))
	if err != nil {
		t.Skip("nginx could not be installed")
	}
	port, err := rig.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	site := "server { listen 127.0.0.1:" + strconv.Itoa(port) + "; location / { proxy_pass " + s.gateways[0] + "; } }\n"
	for _, name := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		site += name + "_temp_path " + filepath.Join(dir, name) + ";\n"
	}
	text := strings.NewReplacer("/etc/nginx/sites-enabled/*", dir+"/site", "/etc/nginx/modules-enabled", dir+"/none", "/etc/nginx", installed+"/etc/nginx", "/var/log/nginx", dir, "/run", dir).Replace(string(conf))
	pipe := filepath.Join(dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"site": site, "nginx.conf": text} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(s.Ctx, filepath.Join(installed, "usr/sbin/nginx"), "-e", dir+"/error.log", "-c", dir+"/nginx.conf", "-g", "daemon off;")
	cmd.Stderr = os.Stderr
	defer startProcessGroup(t, cmd)()
	resp := s.postWhenListening(t, "http://127.0.0.1:"+strconv.Itoa(port), `{"model": "org/scribe", "stream": true, "messages": [{"role": "user", "content": "wait `+pipe+`"}]}`)
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	first, err := lines.ReadString('\n')
	if err != nil || !strings.Contains(first, `"You "`) {
		t.Fatalf("the first event through nginx is %q (error: %v), want the first word of the response", first, err)
	}
	if err := os.WriteFile(pipe, []byte("go on"), 0o600); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(lines); err != nil || !strings.HasSuffix(string(rest), "data: [DONE]\n\n") {
		t.Errorf("the rest of the stream is %q (error: %v), want a final [DONE] event", rest, err)
	}
}

// postWhenListening sends a chat completion request to url, and retries until the proxy accepts
// connections.
func (s *servingCluster) postWhenListening(t *testing.T, url, body string) *http.Response {
	t.Helper()
	var resp *http.Response
	wait.NoError(t, func() error {
		req, err := http.NewRequestWithContext(s.Ctx, http.MethodPost, url+"/v1/chat/completions", strings.NewReader(body))
		if err != nil {
			return wait.Permanent(err)
		}
		req.Header.Set("Authorization", "Bearer "+s.key)
		resp, err = http.DefaultClient.Do(req)
		return err
	})
	return resp
}

// startStandaloneGateway starts a standalone gateway, and returns its URL once it responds.
func (s *servingCluster) startStandaloneGateway(t *testing.T) (url string, stop func()) {
	t.Helper()
	port, err := rig.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	addr := "127.0.0.1:" + strconv.Itoa(port)
	stop = startProcessGroup(t, s.Command(s.Ctx, "gateway", "--listen", addr))
	_ = s.postWhenListening(t, "http://"+addr, "{}").Body.Close()
	return "http://" + addr, stop
}
