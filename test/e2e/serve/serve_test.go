package serve

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const (
	// enginesEnv is the environment variable that make sets when the inference engines are
	// installed.
	enginesEnv = "LLMOS_TEST_ENGINES"

	concurrentStreams       = 20  // concurrent streams during the failures
	requestsBetweenFailures = 100 // requests that complete between two failures
	countReplicas           = 3   // replicas of the counting engine
)

// servingCluster is the harness of the serving tests: a cluster with a gateway on each server, and
// an API key.
type servingCluster struct {
	*fixture.Cluster
	api      pb.ClusterServiceClient
	root     string
	gateways []string // gateway URLs
	key      string
	program  string // the executable that killProgram looks for
}

// requireEngines skips the test unless make has installed the inference engines and their clients.
func requireEngines(t *testing.T) {
	t.Helper()
	if os.Getenv(enginesEnv) == "" {
		t.Skip("make e2e-serve installs the engines and runs this test")
	}
}

func startCluster(t *testing.T) *servingCluster {
	t.Helper()
	return startClusterWithTimeout(t, fixture.DefaultTimeout)
}

func startClusterWithTimeout(t *testing.T, timeout time.Duration) *servingCluster {
	t.Helper()
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	var addrs []string
	for range 3 {
		addrs = append(addrs, fixture.FreeAddr(t))
	}
	cfg := rig.Config{Servers: len(addrs), Agents: 3, Devices: "2xH100-80GB",
		ServerArgs: func(i int) []string { return []string{"--gateway", addrs[i]} }}
	return startServingCluster(t, cfg, addrs, timeout)
}

// startServingCluster starts a cluster whose servers have gateways at addrs.
func startServingCluster(t *testing.T, cfg rig.Config, addrs []string, timeout time.Duration) *servingCluster {
	t.Helper()
	s := &servingCluster{Cluster: fixture.StartWithTimeout(t, cfg, timeout)}
	var err error
	s.program, err = os.Executable()
	s.Must(err)
	s.root, err = rig.Root()
	s.Must(err)
	s.api = pb.NewClusterServiceClient(s.API)
	s.key = strings.TrimSpace(s.mustRunCLI("key", "create", "--name", "test"))
	for _, addr := range addrs {
		s.gateways = append(s.gateways, "http://"+addr)
	}
	return s
}

// mustRunCLI runs an llmos command in the repository root, where the README's commands run.
func (s *servingCluster) mustRunCLI(args ...string) (output string) {
	s.T.Helper()
	cmd := s.Command(s.Ctx, args...)
	cmd.Dir = s.root
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		s.T.Fatalf("llmos %s failed with %v, want success: %s", strings.Join(args, " "), err, stderr.String())
	}
	return string(out)
}

func hasReadyReplicas(n int32) func(*pb.JobView) bool {
	return func(v *pb.JobView) bool {
		return v.GetService().GetReady() == n && v.GetJob().GetServing().GetRollout() == pb.RolloutState_ROLLOUT_STATE_DONE
	}
}

// writeCountJobFile writes the job file of a service that runs the test binary as a counting engine,
// and returns its path.
func (s *servingCluster) writeCountJobFile(pause time.Duration) (filePath string) {
	s.T.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.T.Fatal(err)
	}
	path := filepath.Join(s.T.TempDir(), "count.yaml")
	text := fmt.Sprintf(`name: count
service:
  replicas: %d
  engine: llama.cpp
  health: {ready: {http: /health, every: 200ms}}
lost_after: 5s
command: [%q]
env: {%s: %s, %s: 500ms}
ports: [http]
resources: {cpu: 100m, memory: 64Mi}
`, countReplicas, exe, countPauseEnv, pause, countLoadEnv)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		s.T.Fatal(err)
	}
	return path
}

// TestFailuresAffectOnlyInFlightStreams injects failures while twenty streams run. A request whose
// response has not started must not fail. A started stream may end only with an error event or with
// the loss of its gateway.
func TestFailuresAffectOnlyInFlightStreams(t *testing.T) {
	s := startCluster(t)
	s.mustRunCLI("serve", s.writeCountJobFile(20*time.Millisecond))
	s.WaitForJob("count", "ready replicas", hasReadyReplicas(countReplicas))

	l := newLoadGenerator("count", s.key, s.gateways...)
	ctx, stop := context.WithCancel(s.Ctx)
	ended := make(chan struct{})
	go func() { defer close(ended); l.run(ctx, concurrentStreams) }()
	defer func() { stop(); <-ended }()
	// injectFailure injects one failure, and checks the outcome of the requests until the service
	// has recovered.
	injectFailure := func(what string, maxAborted, maxDisconnected int, inject func()) {
		t.Helper()
		began := time.Now()
		inject()
		s.WaitForJob("count", "all replicas after "+what, hasReadyReplicas(countReplicas))
		whole := time.Since(began)
		if err := l.waitForRequests(s.Ctx, requestsBetweenFailures); err != nil {
			t.Fatalf("after %s, waiting for requests failed: %v", what, err)
		}
		got := l.takeStats()
		t.Logf("%s: recovered after %.1f s; %s", what, whole.Seconds(), &got)
		for _, fault := range got.failures {
			t.Errorf("after %s, a request failed with %q, want no failures", what, fault)
		}
		if got.aborted > maxAborted || got.disconnected > maxDisconnected {
			t.Errorf("after %s, %d streams were aborted, want at most %d; %d were disconnected, want at most %d", what, got.aborted, maxAborted, got.disconnected, maxDisconnected)
		}
	}
	injectFailure("no fault", 0, 0, func() {})
	fewer := func(v *pb.JobView) bool { return v.GetService().GetReady() < countReplicas }
	injectFailure("kill -9 of a replica", concurrentStreams, 0, func() {
		s.killProgram(s.readyReplica("count").GetJob().GetId())
		s.WaitForJob("count", "the loss of a replica", fewer)
	})
	injectFailure("kill -9 of an agent", 0, 0, func() {
		a := s.Agents[0]
		a.Kill()
		if err := l.waitForRequests(s.Ctx, requestsBetweenFailures); err != nil {
			t.Fatal(err)
		}
		s.Must(a.Start())
	})
	injectFailure("loss of a host", concurrentStreams, 0, func() {
		a := s.agentOfReplica(s.readyReplica("count"))
		a.KillHost()
		defer func() { s.Must(a.Start()) }()
		s.WaitForJob("count", "the loss of a replica", fewer)
	})
	injectFailure("kill -9 of the leading server", 0, concurrentStreams, func() {
		leader, err := s.Leader(s.Ctx)
		if err != nil {
			t.Fatal(err)
		}
		leader.Kill()
		if err := l.waitForRequests(s.Ctx, requestsBetweenFailures); err != nil {
			t.Fatal(err)
		}
		s.Must(leader.Start())
	})
	injectFailure("a rolling update", 0, 0, func() {
		s.mustRunCLI("serve", s.writeCountJobFile(21*time.Millisecond))
		s.WaitForJob("count", "a second revision", func(v *pb.JobView) bool { return v.GetJob().GetServing().GetRevision() == 2 })
	})
}

// readyReplica returns one of the service's ready replicas.
func (s *servingCluster) readyReplica(service string) *pb.JobView {
	s.T.Helper()
	list, err := s.api.ListJobs(s.Ctx, &pb.ListJobsRequest{})
	if err != nil {
		s.T.Fatal(err)
	}
	for _, v := range list.GetJobs() {
		if v.GetJob().GetReplica().GetReady() && v.GetJob().GetReplica().GetRetireMs() == 0 && strings.HasPrefix(v.GetJob().GetId(), service+"-") {
			full, err := s.api.GetJob(s.Ctx, &pb.GetJobRequest{JobId: v.GetJob().GetId()})
			if err != nil {
				s.T.Fatal(err)
			}
			return full
		}
	}
	s.T.Fatalf("service %s has no ready replica, want one", service)
	return nil
}

// engineURL returns the URL of the engine in one of the service's replicas.
func (s *servingCluster) engineURL(service string) string {
	s.T.Helper()
	ports := s.readyReplica(service).GetAllocations()[0].GetPorts()
	return fmt.Sprintf("http://127.0.0.1:%d", ports[len(ports)-1]) // the engine's port follows the rendezvous port
}

// agentOfReplica returns the agent that runs the replica.
func (s *servingCluster) agentOfReplica(v *pb.JobView) *rig.Process {
	s.T.Helper()
	nodes, err := s.api.ListNodes(s.Ctx, &pb.ListNodesRequest{})
	if err != nil {
		s.T.Fatal(err)
	}
	for _, n := range nodes.GetNodes() {
		for _, a := range s.Agents {
			if n.GetNode().GetId() == v.GetTasks()[0].GetNodeId() && n.GetNode().GetName() == a.Name {
				return a
			}
		}
	}
	s.T.Fatalf("no agent runs the replica %s, want one", v.GetJob().GetId())
	return nil
}

// killProgram sends SIGKILL to a job's program, but not to its shim or agent.
func (s *servingCluster) killProgram(job string) {
	s.T.Helper()
	if !s.tryKillProgram(job) {
		s.T.Fatalf("found no process of job %s, want one", job)
	}
}

// tryKillProgram is like killProgram, but reports whether the program was running instead of
// failing the test.
func (s *servingCluster) tryKillProgram(job string) bool {
	s.T.Helper()
	for _, a := range s.Agents {
		for _, pid := range a.Children() {
			env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
			program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
			if program == s.program && strings.Contains("\x00"+string(env), "\x00LLMOS_JOB_ID="+job+"\x00") {
				if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
					s.T.Fatal(err)
				}
				return true
			}
		}
	}
	return false
}
