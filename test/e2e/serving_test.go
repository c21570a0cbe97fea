package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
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
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	api := c.api()
	gate := filepath.Join(t.TempDir(), "gate")
	file := filepath.Join(t.TempDir(), "hello.yaml")
	program := strings.NewReplacer("GATE", gate, "\n", `\n`, `"`, `\"`).Replace(helloProgram)
	if err := os.WriteFile(file, []byte(strings.Replace(helloService, "%s", `"`+program+`"`, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
	if s := runCLI(t, c, "serve", file); s.code != 0 {
		t.Fatalf("llmos serve returned %v, want exit code 0", s)
	}
	replica := waitForReplica(c.Ctx, t, api, func(j *pb.Job) bool { return j.GetReplica().GetReady() })

	addr := replicaAddr(c.Ctx, t, api, replica.Id)
	response, err := http.Get("http://" + addr + "/hold")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	agent := c.Agents[0]
	agent.Kill()
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	if err := c.WaitReady(c.Ctx); err != nil {
		t.Fatal(err)
	}
	// The restarted agent probes readiness again, so any change from here on comes from that agent.
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(response.Body); string(text) != "begun ended" || err != nil {
		t.Errorf("the in-flight response is %q (error: %v), want \"begun ended\"", text, err)
	}
	after := waitForReplica(c.Ctx, t, api, func(j *pb.Job) bool { return j.Id == replica.Id })
	if was, is := replica.Replica, after.Replica; !is.Ready || is.ReadyMs != was.ReadyMs || after.Epoch != replica.Epoch {
		t.Errorf("after the agent restarted, the replica has ready=%v since %d in attempt %d, want ready since %d in the same attempt", is.Ready, is.ReadyMs, after.Epoch, was.ReadyMs)
	}
}

// waitForReplica waits for a replica that satisfies ok, and returns it.
func waitForReplica(ctx context.Context, t *testing.T, api pb.ClusterServiceClient, ok func(*pb.Job) bool) *pb.Job {
	t.Helper()
	var replica *pb.Job
	wait.NoError(t, func() error {
		list, err := api.ListJobs(ctx, &pb.ListJobsRequest{})
		if err != nil {
			return err
		}
		for _, v := range list.GetJobs() {
			if v.Job.GetReplica() != nil && ok(v.Job) {
				replica = v.Job
				return nil
			}
		}
		return fmt.Errorf("ListJobs() returned %v, want a matching replica", list.GetJobs())
	})
	return replica
}

// replicaAddr returns the address at which a job's only task serves requests.
func replicaAddr(ctx context.Context, t *testing.T, api pb.ClusterServiceClient, job string) string {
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
