package serve

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// hiddenServer listens on an address that no gateway dials, like a replica behind a firewall.
const hiddenServer = `
import http.server, os, sys, time
class H(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def reply(self, body):
        self.send_response(200); self.send_header("Content-Length", str(len(body))); self.end_headers(); self.wfile.write(body)
    def do_POST(self):
        self.reply(self.rfile.read(int(self.headers["Content-Length"])))
    def do_GET(self):
        if self.path != "/endless":
            return self.reply(os.environ["LLMOS_JOB_ID"].encode())
        self.send_response(200); self.end_headers()
        try:
            while True: self.wfile.write(b"line\n"); time.sleep(0.02)
        except OSError:
            open(sys.argv[1] + "/canceled", "w")
server = http.server.ThreadingHTTPServer(("127.0.0.2", int(os.environ["LLMOS_PORT_HTTP"])), H)
open(sys.argv[1] + "/ready", "w")
server.serve_forever()
`

// TestGatewaysReachReplicasThroughAgents serves from an agent that accepts no connections, and from
// an agent whose task ports are blocked, through a server's gateway and a standalone gateway.
func TestGatewaysReachReplicasThroughAgents(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	addr := fixture.FreeAddr(t)
	s := &servingCluster{Cluster: fixture.Start(t, rig.Config{Servers: 1, Agents: 2, Devices: "none", Timing: "fast",
		ServerArgs: func(int) []string { return []string{"--gateway", addr} },
		AgentArgs:  func(i int) []string { return [][]string{{"--advertise", "127.0.0.1:1"}, nil}[i] }})}
	s.api = pb.NewClusterServiceClient(s.API)
	s.key = strings.TrimSpace(s.mustRunCLI("key", "create", "--name", "test"))
	standalone, _ := s.startStandaloneGateway(t)
	wait.For(t, "agent1 to be outbound only", func() bool { return strings.Contains(s.mustRunCLI("nodes"), "outbound only") })

	for _, node := range []string{"agent1", "agent2"} {
		dir := t.TempDir()
		s.Must(os.WriteFile(filepath.Join(dir, "web.yaml"), fmt.Appendf(nil, `{name: %s, workdir: /, command: [python3, -c, %q, %q], ports: [http], resources: {cpu: 100m},
  where: node = %[1]s, service: {replicas: 1, health: {ready: {command: [test, -e, %[4]q], every: 100ms}}}}`, node, hiddenServer, dir, dir+"/ready"), 0o644))
		s.mustRunCLI("serve", filepath.Join(dir, "web.yaml"))
		endpoint := s.waitForEndpoint(node)
		if endpoint.Relayed != (node == "agent1") {
			t.Errorf("the endpoint on %s has relayed=%v", node, endpoint.Relayed)
		}
		if endpoint.Relayed { // behind NAT, the port may belong to another machine
			other, err := net.Listen("tcp", endpoint.Addr)
			s.Must(err)
			defer other.Close()
			go func() { _ = http.Serve(other, http.NotFoundHandler()) }()
		}
		for _, gateway := range []string{"http://" + addr, standalone} {
			s.checkRelayedRequests(t, gateway+"/services/"+node, endpoint.JobId, filepath.Join(dir, "canceled"))
		}

		// A gateway's credentials reach only the ports in the routes.
		_, port, _ := net.SplitHostPort(endpoint.Addr)
		n, _ := strconv.Atoi(port)
		stream, err := s.api.ConnectReplica(s.Ctx)
		s.Must(err)
		s.Must(stream.Send(&pb.ForwardInput{Input: &pb.ForwardInput_Start{Start: &pb.ForwardStart{JobId: endpoint.JobId, Port: int32(n + 1)}}}))
		if _, err := stream.Recv(); err == nil || !strings.Contains(err.Error(), "is not a replica that serves on port") {
			t.Errorf("ConnectReplica() to another port returned %v, want a rejection", err)
		}
	}
}

func (s *servingCluster) waitForEndpoint(service string) *pb.Endpoint {
	stream, err := s.api.WatchRoutes(s.Ctx, &pb.WatchRoutesRequest{})
	s.Must(err)
	for {
		routes, err := stream.Recv()
		s.Must(err)
		for _, r := range routes.Routes {
			if r.Name == service && len(r.Endpoints) > 0 && r.Endpoints[0].Ready {
				return r.Endpoints[0]
			}
		}
	}
}

// checkRelayedRequests sends a small request, a large request and a request that the client cancels.
func (s *servingCluster) checkRelayedRequests(t *testing.T, url, replica, canceledFile string) {
	send := func(method, path, body string) *http.Response {
		req, err := http.NewRequestWithContext(s.Ctx, method, url+path, strings.NewReader(body))
		s.Must(err)
		req.Header.Set("Authorization", "Bearer "+s.key)
		resp, err := http.DefaultClient.Do(req)
		s.Must(err)
		return resp
	}
	read := func(resp *http.Response) string {
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		s.Must(err)
		return string(text)
	}
	wait.For(t, url+" to have the route", func() bool { return read(send("GET", "/", "")) == replica })
	for range 3 {
		if got := read(send("GET", "/", "")); got != replica {
			t.Errorf("GET %s returned %q, want %q", url, got, replica)
		}
	}
	large := strings.Repeat("0123456789", 500_000)
	if got := read(send("POST", "/", large)); got != large {
		t.Errorf("POST %s returned %d bytes, want the %d bytes of the request", url, len(got), len(large))
	}
	resp := send("GET", "/endless", "")
	if line, err := bufio.NewReader(resp.Body).ReadString('\n'); line != "line\n" {
		t.Errorf("the stream from %s starts with %q (error: %v), want a line", url, line, err)
	}
	_ = resp.Body.Close()
	wait.NoError(t, func() error { return os.Remove(canceledFile) })
}
