package e2e

import (
	"context"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

// helloService is the spec file of a service whose replicas run helloProgram.
const helloService = `name: hello
service:
  replicas: 1
  health: {ready: {http: /, every: 200ms}}
command: [python3, -u, -c, %s]
ports: [http]
resources: {cpu: 100m, memory: 128Mi}
`

// helloProgram is a Python HTTP server. It finishes its response to /hold only when a marker file
// exists.
const helloProgram = `
import http.server, os, time
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200); self.end_headers(); self.wfile.write(b"begun ")
        while self.path == "/hold" and not os.path.exists("GATE"): time.sleep(0.02)
        self.wfile.write(b"ended")
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["LLMOS_PORT_HTTP"])), H).serve_forever()
`

// TestReplicaServesThroughAgentRestart kills the agent with SIGKILL and restarts it. A response in
// flight must complete, and the replica must stay ready throughout.
func TestReplicaServesThroughAgentRestart(t *testing.T) {
	slow(t)
	ctx, c := start(t, 1, 1, "none")
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	api := pb.NewClusterServiceClient(cl)
	gate := filepath.Join(t.TempDir(), "gate")
	file := filepath.Join(t.TempDir(), "hello.yaml")
	program := strings.NewReplacer("GATE", gate, "\n", `\n`, `"`, `\"`).Replace(helloProgram)
	if err := os.WriteFile(file, []byte(strings.Replace(helloService, "%s", `"`+program+`"`, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
	if s := llmos(t, c, "serve", file); s.code != 0 {
		t.Fatalf("serve: %+v", s)
	}
	replica := awaitReplica(ctx, t, api, func(j *pb.Job) bool { return j.GetReplica().GetReady() })

	addr := addrOf(ctx, t, api, replica.Id)
	answer, err := http.Get("http://" + addr + "/hold")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	agent := c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	// The restarted agent probes readiness again, so any change from here on comes from that agent.
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(answer.Body); string(text) != "begun ended" || err != nil {
		t.Errorf("the answer under way is %q (%v)", text, err)
	}
	after := awaitReplica(ctx, t, api, func(j *pb.Job) bool { return j.Id == replica.Id })
	if was, is := replica.Replica, after.Replica; !is.Ready || is.ReadyMs != was.ReadyMs || after.Epoch != replica.Epoch {
		t.Errorf("it was ready since %d, and is %v since %d in attempt %d", was.ReadyMs, is.Ready, is.ReadyMs, after.Epoch)
	}
}

// awaitReplica waits for a replica that satisfies ok, and returns it.
func awaitReplica(ctx context.Context, t *testing.T, api pb.ClusterServiceClient, ok func(*pb.Job) bool) *pb.Job {
	t.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		list, err := api.ListJobs(ctx, &pb.ListJobsRequest{})
		for _, v := range list.GetJobs() {
			if v.Job.GetReplica() != nil && ok(v.Job) {
				return v.Job
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("no replica came to be as wanted (%v): %v", err, list.GetJobs())
		}
	}
}

// addrOf returns the address at which a job's only task serves requests.
func addrOf(ctx context.Context, t *testing.T, api pb.ClusterServiceClient, job string) string {
	t.Helper()
	stream, err := api.WatchRoutes(ctx, &pb.WatchRoutesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for {
		routes, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range routes.Routes {
			for _, e := range r.Endpoints {
				if e.JobId == job && e.Addr != "" {
					return e.Addr
				}
			}
		}
	}
}
