package tenants

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
)

// adapterScript is a model server that logs each prompt and answers with its first argument. The
// other arguments are the adapters that the server lists.
const adapterScript = `import http.server, json, os, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, value):
        body = json.dumps(value).encode()
        self.send_response(200); self.send_header("content-length", len(body)); self.end_headers(); self.wfile.write(body)
    def do_GET(self):
        self.answer({"data": [{"id": "base"}] + [{"id": name, "parent": "base", "owned_by": "sglang"} for name in sys.argv[2:]]})
    def do_POST(self):
        print(self.rfile.read(int(self.headers["content-length"])).decode(), flush=True)
        self.answer({"by": sys.argv[1]})
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["LLMOS_PORT_HTTP"])), Handler).serve_forever()`

// deployAdapterService deploys a model server, waits until the cluster has recorded the adapters,
// and returns the service's ID.
func (c *tenantCluster) deployAdapterService(u *loggedInUser, name, queue, model string, adapters ...string) string {
	file := filepath.Join(c.T.TempDir(), "service.yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, "name: %s\nqueue: %s\nservice: {replicas: 1, models: [%s], health: /health}\nresources: {cpu: 0.01}\ncommand: [/usr/bin/python3, -c, %q, %s]\n",
		name, queue, model, adapterScript, strings.Join(append([]string{queue}, adapters...), ", ")), 0o644))
	c.mustRunCLI(u, "serve", file)
	return c.waitForJobAs(u, name, func(v *pb.JobView) bool { return len(v.Job.Serving.AdapterNames) >= len(adapters) }).Job.Id
}

// checkAdapterNameIsolation gives a model and an adapter of red the name of blue's adapter, which
// nobody has requested yet. It then sends marked prompts while blue's service runs, is stopped and
// runs again.
func (c *tenantCluster) checkAdapterNameIsolation(blue *blueTeam) {
	bea, rita := c.users["bea"], c.users["rita"]
	own, err := c.users["olga"].api.CreateAccessKey(c.Ctx, &pb.CreateAccessKeyRequest{Queue: "red"})
	c.Must(err)
	sendPrompt := func(key, model, prompt string) (int, string) {
		return c.sendHTTPRequest("POST", "http://"+c.gateway+"/v1/chat/completions", key, fmt.Sprintf(`{"model": %q, "prompt": %q}`, model, prompt))
	}
	models := []string{"support", "base:support"}
	checkBlue := func(when string, wantStatus int, wantText string) {
		for _, model := range models {
			if status, text := sendPrompt(blue.keyForAll, model, blueMarker+" prompt"); status != wantStatus || !strings.Contains(text, wantText) {
				c.T.Errorf("%s, a request for %s returns %d %s, want %d with %q", when, model, status, text, wantStatus, wantText)
			}
		}
	}

	tuned := c.deployAdapterService(bea, "tuned", "blue", "tuned", "support")
	planted := []string{c.deployAdapterService(rita, "as-model", "red", "support"), c.deployAdapterService(rita, "as-adapter", "red", "red-base", "support")}
	checkBlue("after red's deployments", http.StatusOK, `"by": "blue"`)

	c.mustRunCLI(bea, "stop", tuned)
	wait.For(c.T, "the gateway to remove blue's service", func() bool {
		status, _ := c.sendHTTPRequest("GET", "http://"+c.gateway+"/v1/models/tuned", blue.keyForAll, "")
		return status == http.StatusNotFound
	})
	checkBlue("while blue's service is stopped", http.StatusNotFound, "model_not_found")
	tuned = c.deployAdapterService(bea, "tuned", "blue", "tuned", "support")
	checkBlue("after blue's redeployment", http.StatusOK, `"by": "blue"`)

	for i, model := range models { // Each name selects one of red's services.
		if status, text := sendPrompt(own.Key, model, "red prompt"); !strings.Contains(text, `"by": "red"`) {
			c.T.Fatalf("a request for %s with red's key returns %d %s, want red's answer", model, status, text)
		}
		c.checkNoMarker("red's service", c.waitForLogAs(rita, planted[i]+"_0", "red prompt"))
	}
	for _, id := range slices.Concat(planted, []string{tuned}) {
		c.mustRunCLI(nil, "stop", id)
	}
}
