package serve

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

const (
	// installed is the environment variable that make sets when the inference engines are
	// installed.
	installed = "LLMOS_TEST_ENGINES"

	patience   = 8 * time.Minute // overall timeout, generous enough for a busy machine
	streams    = 20              // concurrent streams during the failures
	between    = 100             // requests that complete between two failures
	countTasks = 3               // replicas of the counting engine
)

// site is the harness of the serving tests: a cluster with a gateway on each server, and an API
// key.
type site struct {
	ctx     context.Context
	t       *testing.T
	c       *rig.Cluster
	cl      pb.ClusterServiceClient
	root    string
	doors   []string // gateway URLs
	key     string
	program string // the executable that kill looks for
}

func newSite(t *testing.T) *site {
	t.Helper()
	return newSiteWithTimeout(t, patience)
}

func newSiteWithTimeout(t *testing.T, timeout time.Duration) *site {
	t.Helper()
	if os.Getenv(installed) == "" {
		t.Skip("make e2e-serve installs the engines and runs this")
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	s := &site{ctx: ctx, t: t}
	if s.program, err = os.Executable(); err != nil {
		t.Fatal(err)
	}
	if s.root, err = rig.Root(); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		port, err := rig.FreePort()
		if err != nil {
			t.Fatal(err)
		}
		s.doors = append(s.doors, "127.0.0.1:"+strconv.Itoa(port))
	}
	s.c, err = rig.Start(ctx, rig.Config{Bin: bin, Dir: t.TempDir(), Servers: 3, Agents: 3, Devices: "2xH100-80GB",
		ServerArgs: func(i int) []string { return []string{"--gateway", s.doors[i]} }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.c.Close)
	conn, err := s.c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	s.cl = pb.NewClusterServiceClient(conn)
	s.key = strings.TrimSpace(s.run("key", "create", "--name", "test"))
	for i, door := range s.doors {
		s.doors[i] = "http://" + door
	}
	return s
}

// run runs an llmos command in the repository root, where the README's commands run.
func (s *site) run(args ...string) string {
	s.t.Helper()
	cmd := s.c.Command(s.ctx, args...)
	cmd.Dir = s.root
	var said strings.Builder
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("llmos %s: %v: %s", strings.Join(args, " "), err, said.String())
	}
	return string(out)
}

// until waits until the named service satisfies ok, and returns its view.
func (s *site) until(name, what string, ok func(*pb.JobView) bool) *pb.JobView {
	s.t.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	var v *pb.JobView
	for {
		res, err := s.cl.GetJob(s.ctx, &pb.GetJobRequest{JobId: name})
		if err == nil {
			v = res
		}
		switch {
		case err == nil && ok(v):
			return v
		case err == nil && client.Finished(v.GetJob().GetState()):
			s.t.Fatalf("%s ended before it had %s: %s", name, what, v.GetJob().GetReason())
		}
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			why, _ := s.c.Command(context.WithoutCancel(s.ctx), "why", name).CombinedOutput()
			s.t.Fatalf("%s never had %s (%v): %v\n%s", name, what, err, v.GetService(), why)
		}
	}
}

func ready(n int32) func(*pb.JobView) bool {
	return func(v *pb.JobView) bool {
		return v.GetService().GetReady() == n && v.GetJob().GetServing().GetRollout() == pb.RolloutState_ROLLOUT_STATE_DONE
	}
}

// countJob writes the job file of a service that runs the test binary as a counting engine, and
// returns its path.
func (s *site) countJob(pause time.Duration) string {
	s.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.t.Fatal(err)
	}
	path := filepath.Join(s.t.TempDir(), "count.yaml")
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
`, countTasks, exe, countPauseEnv, pause, countLoadEnv)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		s.t.Fatal(err)
	}
	return path
}

// TestFailuresAffectOnlyInFlightStreams injects failures while twenty streams run. A request whose
// response has not started must not fail. A started stream may end only with an error event or with
// the loss of its gateway.
func TestFailuresAffectOnlyInFlightStreams(t *testing.T) {
	s := newSite(t)
	s.run("serve", s.countJob(20*time.Millisecond))
	s.until("count", "replicas", ready(countTasks))

	l := newLoadGenerator("count", s.key, s.doors...)
	ctx, stop := context.WithCancel(s.ctx)
	ended := make(chan struct{})
	go func() { defer close(ended); l.run(ctx, streams) }()
	defer func() { stop(); <-ended }()
	// after injects one failure, and checks the outcome of the requests until the service has
	// recovered.
	after := func(what string, cutMax, tornMax int, do func()) {
		t.Helper()
		began := time.Now()
		do()
		s.until("count", "all replicas after "+what, ready(countTasks))
		whole := time.Since(began)
		if err := l.waitForRequests(s.ctx, between); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		got := l.takeStats()
		t.Logf("%s: whole again after %.1f s; %s", what, whole.Seconds(), &got)
		for _, fault := range got.failures {
			t.Errorf("%s: %s", what, fault)
		}
		if got.aborted > cutMax || got.disconnected > tornMax {
			t.Errorf("%s: %d answers were cut, at most %d can have been there; %d were lost with their gateway, at most %d", what, got.aborted, cutMax, got.disconnected, tornMax)
		}
	}
	after("nothing", 0, 0, func() {})
	fewer := func(v *pb.JobView) bool { return v.GetService().GetReady() < countTasks }
	after("kill -9 of a replica", streams, 0, func() {
		s.kill(s.replica("count").GetJob().GetId())
		s.until("count", "a replica less", fewer)
	})
	after("kill -9 of an agent", 0, 0, func() {
		a := s.c.Agents[0]
		a.Kill()
		if err := l.waitForRequests(s.ctx, between); err != nil {
			t.Fatal(err)
		}
		s.start(a)
	})
	after("loss of a host", streams, 0, func() {
		a := s.agentOf(s.replica("count"))
		a.KillHost()
		defer s.start(a)
		s.until("count", "a replica less", fewer)
	})
	after("kill -9 of the leading server", 0, streams, func() {
		leader, err := s.c.Leader(s.ctx)
		if err != nil {
			t.Fatal(err)
		}
		leader.Kill()
		if err := l.waitForRequests(s.ctx, between); err != nil {
			t.Fatal(err)
		}
		s.start(leader)
	})
	after("a rolling update", 0, 0, func() {
		s.run("serve", s.countJob(21*time.Millisecond))
		s.until("count", "a second revision", func(v *pb.JobView) bool { return v.GetJob().GetServing().GetRevision() == 2 })
	})
}

func (s *site) start(p *rig.Process) {
	s.t.Helper()
	if err := p.Start(); err != nil {
		s.t.Fatal(err)
	}
}

// replica returns one of the service's ready replicas.
func (s *site) replica(service string) *pb.JobView {
	s.t.Helper()
	list, err := s.cl.ListJobs(s.ctx, &pb.ListJobsRequest{})
	if err != nil {
		s.t.Fatal(err)
	}
	for _, v := range list.GetJobs() {
		if v.GetJob().GetReplica().GetReady() && v.GetJob().GetReplica().GetRetireMs() == 0 && strings.HasPrefix(v.GetJob().GetId(), service+"-") {
			full, err := s.cl.GetJob(s.ctx, &pb.GetJobRequest{JobId: v.GetJob().GetId()})
			if err != nil {
				s.t.Fatal(err)
			}
			return full
		}
	}
	s.t.Fatal("no replica is ready")
	return nil
}

// engine returns the URL of the engine in one of the service's replicas.
func (s *site) engine(service string) string {
	s.t.Helper()
	ports := s.replica(service).GetAllocations()[0].GetPorts()
	return fmt.Sprintf("http://127.0.0.1:%d", ports[len(ports)-1]) // the engine's port follows the rendezvous port
}

// agentOf returns the agent that runs the replica.
func (s *site) agentOf(v *pb.JobView) *rig.Process {
	s.t.Helper()
	nodes, err := s.cl.ListNodes(s.ctx, &pb.ListNodesRequest{})
	if err != nil {
		s.t.Fatal(err)
	}
	for _, n := range nodes.GetNodes() {
		for _, a := range s.c.Agents {
			if n.GetNode().GetId() == v.GetTasks()[0].GetNodeId() && n.GetNode().GetName() == a.Name {
				return a
			}
		}
	}
	s.t.Fatal("no agent has the replica")
	return nil
}

// kill sends SIGKILL to a job's program, but not to its shim or agent.
func (s *site) kill(job string) {
	s.t.Helper()
	if !s.killed(job) {
		s.t.Fatalf("no process is %s", job)
	}
}

// killed is like kill, but reports whether the program was running instead of failing the test.
func (s *site) killed(job string) bool {
	s.t.Helper()
	for _, a := range s.c.Agents {
		for _, pid := range a.Children() {
			env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
			program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
			if program == s.program && strings.Contains("\x00"+string(env), "\x00LLMOS_JOB_ID="+job+"\x00") {
				if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
					s.t.Fatal(err)
				}
				return true
			}
		}
	}
	return false
}
