package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// servingCluster simulates agents whose tasks start and stop at once, and one gateway.
type servingCluster struct {
	*testController
	nodes   []string
	seq     uint64
	waiting map[string]bool // services with a request that waits for a replica
	busy    map[string]bool // replicas with a request in flight
	loading map[string]bool // replicas that do not become ready
}

// newServingCluster returns a cluster with one node for each GPU count. The nodes are named n-0,
// n-1 and so on.
func newServingCluster(t *testing.T, gpus ...int) *servingCluster {
	m := &servingCluster{testController: newTestController(t), waiting: map[string]bool{}, busy: map[string]bool{}}
	for i, n := range gpus {
		m.nodes = append(m.nodes, fmt.Sprintf("n-%d", i))
		m.runCommand(fmt.Sprintf("hello n-%d/1 gpus=%d", i, n))
	}
	m.runCommand("settle")
	return m
}

// deployService deploys or updates a service and returns its ID. service and job hold fields of the
// ServiceSpec and the JobSpec in prototext.
func (m *servingCluster) deployService(name string, gpus int, service, job string) (serviceID string) {
	if !strings.Contains(job, "priority") {
		job += " priority:50"
	}
	m.runCommand(fmt.Sprintf(`log submit_job{user:"ann" update:true spec{name:%q kind:JOB_KIND_SERVICE %s
		roles{name:"replica" count:1 command:"x" ports:"http" resources{cpu_milli:1000 gpus:%d}} service{%s}}}`, name, job, gpus, service))
	m.simulateFor(2 * time.Second)
	for j := range m.log.State().Services() {
		if j.Spec.Name == name {
			return j.Id
		}
	}
	m.t.Fatalf("service %s does not exist after its submission, want it deployed", name)
	return ""
}

// deployWithReplicas deploys a service with n running replicas and then lowers its minimum to
// minReplicas.
func (m *servingCluster) deployWithReplicas(name string, gpus, n, minReplicas int, job string) (serviceID string) {
	id := m.deployService(name, gpus, fmt.Sprintf("replicas_min:%d replicas_max:%[1]d scale{down_after_ms:3600000}", n), job)
	m.runCommand(fmt.Sprintf("log scale_service{job_id:%q replicas_min:%d replicas_max:%d}", id, minReplicas, n))
	return id
}

// simulateFor advances time in steps of one second.
func (m *servingCluster) simulateFor(d time.Duration) {
	for end := m.now + d; m.now < end; {
		m.seq++
		m.reportTraffic()
		m.runTicks(time.Second, m.nodes...)
		for _, node := range m.nodes {
			m.reportTasks(node)
		}
		m.runCommand("settle")
		if err := state.CheckInvariants(m.log.State()); err != nil {
			m.t.Fatal(err)
		}
	}
}

func (m *servingCluster) reportTasks(node string) {
	ev := controller.ReportsReceived{NodeID: node, Session: 1, Seq: m.seq}
	for t := range m.log.State().NodeTasks(node) {
		if t.Desired == pb.TaskDesired_TASK_DESIRED_STOP {
			ev.Reports = append(ev.Reports, parseTaskReport(m.t, t.Id+"=STOPPED"))
		} else if t.State != pb.TaskState_TASK_STATE_RUNNING && !m.loading[t.JobId] {
			ev.Reports = append(ev.Reports, parseTaskReport(m.t, t.Id+"=ANSWERS"))
		}
	}
	if len(ev.Reports) > 0 {
		m.loop.Step(ev, m.now)
	}
}

// reportTraffic answers the waiting requests of the services that have a ready replica, and sends
// the gateway's report.
func (m *servingCluster) reportTraffic() {
	st := m.log.State()
	report := &pb.ReportTrafficRequest{GatewayId: "g", Seq: m.seq, Index: st.Index()}
	for j := range st.Services() {
		s := &pb.ServiceTraffic{JobId: j.Id}
		for r := range st.Replicas(j.Id) {
			if m.busy[r.Id] {
				s.Replicas = append(s.Replicas, &pb.ReplicaTraffic{JobId: r.Id, Outstanding: 1})
			} else if m.waiting[j.Id] && r.Replica.Ready && r.Replica.RetireMs == 0 {
				s.Replicas = append(s.Replicas, &pb.ReplicaTraffic{JobId: r.Id, Ended: 1})
				delete(m.waiting, j.Id)
			}
		}
		if m.waiting[j.Id] {
			s.Waiting = 1
		}
		report.Services = append(report.Services, s)
	}
	m.loop.ReportTraffic(report)
}

// sendRequest sends a request to a service and reports whether it was answered within limit.
func (m *servingCluster) sendRequest(service string, limit time.Duration) (served bool) {
	m.waiting[service] = true
	for end := m.now + limit; m.waiting[service] && m.now < end; {
		m.simulateFor(time.Second)
	}
	return !m.waiting[service]
}

// readyReplicas returns the sorted IDs of the ready replicas, separated by spaces.
func (m *servingCluster) readyReplicas() string {
	var ids []string
	for j := range m.log.State().Jobs() {
		if j.GetReplica().GetReady() && j.Replica.RetireMs == 0 {
			ids = append(ids, j.Id)
		}
	}
	slices.Sort(ids)
	return strings.Join(ids, " ")
}

func (m *servingCluster) checkReasonAndRemedy(service, reason, remedy string) {
	m.t.Helper()
	if x := m.loop.Explain(service); x.Reason != reason || x.Remedy != remedy {
		m.t.Errorf("reason and remedy of Explain(%s):\ngot  %q, %q\nwant %q, %q", service, x.Reason, x.Remedy, reason, remedy)
	}
}

const scalesToZero = "replicas_max:1"

func TestWaitingServiceReplacesIdleReplicas(t *testing.T) {
	queues := func(m *servingCluster, nominalA, nominalB, borrow int) {
		m.runCommand(fmt.Sprintf(`log set_queues{queues{name:"a" weight:1 limits{resource:"gpu" nominal:%d000 borrow:-1 lend:-1}}
			queues{name:"b" weight:1 limits{resource:"gpu" nominal:%d000 borrow:%d lend:-1}}}`, nominalA, nominalB, borrow))
	}
	for _, c := range []struct {
		name  string
		nodes []int
		setup func(m *servingCluster)
		gpus  int    // of the waiting service
		job   string // JobSpec fields of the waiting service
		want  string // ready replicas at the end
	}{
		{"longest idle replica", []int{2}, func(m *servingCluster) {
			first := m.deployWithReplicas("a", 1, 1, 0, "")
			m.deployWithReplicas("b", 1, 1, 0, "")
			m.simulateFor(10 * time.Second)
			m.sendRequest(first, time.Second)
		}, 1, "", "a-1_0 new-1_0"},
		{"several replicas", []int{4}, func(m *servingCluster) {
			m.deployWithReplicas("a", 1, 2, 0, "")
			m.deployWithReplicas("b", 1, 2, 1, "")
		}, 3, "", "b-1_1 new-1_0"},
		{"only replicas on a node that fits", []int{1, 2}, func(m *servingCluster) {
			m.deployWithReplicas("a", 1, 1, 0, `placement{where{match{key:"node" values:"n-0"}}}`)
			m.deployWithReplicas("b", 2, 1, 0, "")
		}, 2, "", "a-1_0 new-1_0"},
		{"surplus replica on the required node", []int{1, 1}, func(m *servingCluster) { m.deployWithReplicas("a", 1, 2, 1, "") },
			1, `placement{where{match{key:"node" values:"n-1"}}}`, "a-1_0 new-1_0"},
		{"minimum of the idle service", []int{2}, func(m *servingCluster) { m.deployWithReplicas("a", 1, 2, 1, "") }, 2, "", "a-1_0 a-1_1"},
		{"too few idle GPUs", []int{2}, func(m *servingCluster) {
			m.deployWithReplicas("a", 1, 1, 0, "")
			m.runCommand("submit train gpus=1")
		}, 2, "", "a-1_0"},
		{"request in flight", []int{1}, func(m *servingCluster) { m.busy[m.deployWithReplicas("a", 1, 1, 0, "")+"_0"] = true }, 1, "", "a-1_0"},
		{"higher priority", []int{1}, func(m *servingCluster) { m.deployWithReplicas("a", 1, 1, 0, "priority:60") }, 1, "", "a-1_0"},
		{"not preemptible", []int{1}, func(m *servingCluster) { m.deployWithReplicas("a", 1, 1, 0, "no_preempt:true") }, 1, "", "a-1_0"},
		{"pending job does not take the freed GPU", []int{1}, func(m *servingCluster) {
			m.deployWithReplicas("a", 1, 1, 0, "")
			m.runCommand("submit train gpus=1")
		}, 1, "", "new-1_0"},
		{"full quota of the same queue", []int{4}, func(m *servingCluster) {
			queues(m, 3, 1, 0)
			m.deployWithReplicas("a", 1, 1, 0, `queue:"b"`)
		}, 1, `queue:"b"`, "new-1_0"},
		{"quota does not admit the replica", []int{2}, func(m *servingCluster) {
			queues(m, 0, 2, 0)
			m.deployWithReplicas("b", 1, 1, 1, `queue:"b"`)
			m.deployWithReplicas("a", 1, 1, 0, `queue:"a"`)
			queues(m, 0, 1, 0)
		}, 1, `queue:"b"`, "a-1_0 b-1_0"},
		{"guarantee of another queue", []int{1}, func(m *servingCluster) {
			queues(m, 1, 0, -1)
			m.deployWithReplicas("a", 1, 1, 0, `queue:"a"`)
		}, 1, `queue:"b"`, "a-1_0"},
		{"another queue without a guarantee", []int{1}, func(m *servingCluster) {
			m.runCommand(`log set_queues{queues{name:"b" weight:1}}`)
			m.deployWithReplicas("a", 1, 1, 0, "")
		}, 1, `queue:"b"`, "new-1_0"},
		{"job of another queue is ahead", []int{1}, func(m *servingCluster) {
			m.runCommand(`log set_queues{queues{name:"b" weight:1}}`)
			m.deployWithReplicas("a", 1, 1, 0, "priority:40")
			m.runCommand(`log set_scheduler_config{config{min_run_ms:3600000}}`)
			m.runCommand("submit train gpus=1")
		}, 1, `queue:"b" priority:40`, "a-1_0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newServingCluster(t, c.nodes...)
			c.setup(m)
			m.simulateFor(2 * time.Minute)
			m.sendRequest(m.deployService("new", c.gpus, scalesToZero, c.job), time.Minute)
			if got := m.readyReplicas(); got != c.want {
				t.Errorf("ready replicas: %q, want %q\n%s", got, c.want, formatState(m.log.State()))
			}
		})
	}
}

func TestTwoWaitingServicesShareTheGPUsOfOneIdleReplica(t *testing.T) {
	m := newServingCluster(t, 2, 2)
	m.deployWithReplicas("a", 2, 2, 0, "")
	first, second := m.deployService("b", 1, scalesToZero, ""), m.deployService("c", 1, scalesToZero, "")
	m.simulateFor(2 * time.Minute)
	m.waiting[first], m.waiting[second] = true, true
	m.simulateFor(time.Minute)
	if got, want := m.readyReplicas(), "a-1_1 b-1_0 c-1_0"; got != want {
		t.Errorf("ready replicas: %q, want %q", got, want)
	}
}

func TestReplicaIsNotIdleWhileItsTrafficIsUnknown(t *testing.T) {
	m := newServingCluster(t, 1)
	m.deployWithReplicas("a", 1, 1, 0, "")
	waiting := m.deployService("b", 1, scalesToZero, "")
	m.simulateFor(2 * time.Minute)
	m.loop.ReportTraffic(&pb.ReportTrafficRequest{GatewayId: "unreachable", Seq: 1})
	m.simulateFor(15 * time.Second)
	if m.sendRequest(waiting, 30*time.Second) {
		t.Error("a replica was replaced while a gateway was not reporting, want no replacement")
	}
	if !m.sendRequest(waiting, time.Minute) {
		t.Error("the replica was not replaced after the gateway expired, want the waiting request answered")
	}
}

func TestServicesWithConstantDemandSwapOncePerResidenceTime(t *testing.T) {
	m := newServingCluster(t, 1)
	const spec = scalesToZero + " scale{min_residence_ms:120000}"
	services := []string{m.deployService("a", 1, spec, ""), m.deployService("b", 1, spec, "")}
	m.sendRequest(services[0], time.Minute)
	for turn := 1; turn <= 6; turn++ {
		if m.sendRequest(services[turn%2], 115*time.Second) {
			t.Fatalf("turn %d: a replica was replaced after less than 115s, want it kept for its minimum residence time", turn)
		}
		if !m.sendRequest(services[turn%2], 20*time.Second) {
			t.Fatalf("turn %d: the request is still waiting after the minimum residence time, want it answered\n%s", turn, formatState(m.log.State()))
		}
	}
	if got, want := m.readyReplicas(), "a-1_3"; got != want {
		t.Errorf("ready replicas: %q, want %q", got, want)
	}
}

func TestReplacementOfIdleReplicaIsExplainedForBothServices(t *testing.T) {
	m := newServingCluster(t, 1)
	idle, waiting := m.deployWithReplicas("a", 1, 1, 0, ""), m.deployService("b", 1, scalesToZero, "")
	m.sendRequest(waiting, 20*time.Second)
	const pending = "0 of 1 replica ready: replica b-1_0 is pending: "
	m.checkReasonAndRemedy(waiting, pending+"waiting to replace the idle replica a-1_0 in about 37s",
		"no action is needed; to shorten the wait, lower service.scale.min_residence of a-1")
	m.checkReasonAndRemedy(idle, "1 of 1 replica ready; service b-1 will replace the idle replica a-1_0 in about 37s, unless a request arrives first", "")
	for i := 0; m.readyReplicas() != "" && i < 60; i++ {
		m.simulateFor(time.Second)
	}
	m.checkReasonAndRemedy(waiting, pending+"replacing the idle replica a-1_0", "no action is needed; the freed capacity is reserved for this replica")
	m.simulateFor(10 * time.Second)
	m.checkReasonAndRemedy(waiting, "1 of 1 replica ready", "")
	m.checkReasonAndRemedy(idle, "scaled to zero, because the service was idle and service b-1 needed the capacity", "the next request starts a replica")
}

func TestIdleReplicasAreNotCollectedWithoutWaitingRequests(t *testing.T) {
	m := newServingCluster(t, 1)
	m.deployWithReplicas("a", 1, 1, 0, "")
	m.deployService("b", 1, "replicas_min:1 replicas_max:1", "")
	m.simulateFor(2 * time.Minute)
	found := false
	if allocs := testing.AllocsPerRun(10, func() { found = m.loop.HasReplicaTurnover() }); found || allocs > 0 {
		t.Errorf("HasReplicaTurnover() = %t with %g allocations, want false and 0", found, allocs)
	}
}

func TestReplicaMovesWithoutDowntimeForStarvedJob(t *testing.T) {
	m := newServingCluster(t, 2, 2, 2)
	m.runCommand(`log submit_job{user:"ann" spec{name:"fill" priority:50 roles{name:"w" count:1 command:"x" resources{cpu_milli:1000 gpus:1}}}}`)
	m.simulateFor(time.Second)
	m.deployService("a", 1, "replicas_min:1 replicas_max:1", "")
	m.deployService("b", 1, "replicas_min:1 replicas_max:1", "")
	m.runCommand("stop fill-1")
	m.runCommand(`log submit_job{user:"bob" spec{name:"wide" priority:50 roles{name:"w" count:2 command:"x" resources{cpu_milli:1000 gpus:2}}}}`)
	m.simulateFor(10 * time.Second)
	m.runTicks(4*time.Hour-30*time.Second, m.nodes...)
	running := func() bool { return m.log.State().Job("wide-1").State == pb.JobState_JOB_STATE_RUNNING }
	if running() || m.readyReplicas() != "a-1_0 b-1_0" {
		t.Fatalf("before 4 hours, the wide job runs: %t, with the replicas %s; want it pending, with a-1_0 and b-1_0", running(), m.readyReplicas())
	}
	for range 60 {
		m.simulateFor(time.Second)
		if ready := m.readyReplicas(); !strings.Contains(ready, "a-1_") || !strings.Contains(ready, "b-1_") {
			t.Fatalf("ready replicas during the move = %s, want one of each service", ready)
		}
	}
	if ready := m.readyReplicas(); !running() || ready != "a-1_1 b-1_0" && ready != "a-1_0 b-1_1" {
		t.Errorf("the wide job runs: %t, with the replicas %s; want it to run after one replica has moved", running(), ready)
	}
}
