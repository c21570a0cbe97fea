package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// allowFewerReplicas submits the spec of a service again, and accepts a loss of replicas.
func (m *servingCluster) allowFewerReplicas(id string) {
	m.runCommand(fmt.Sprintf(`log submit_job{user:"ann" update:true allow_fewer_replicas:true spec{%v}}`, m.log.State().Job(id).Spec))
}

func (m *servingCluster) limitGPUs(gpus int) {
	m.runCommand(fmt.Sprintf(`log set_queues{queues{name:"default" weight:1 limits{resource:"gpu" nominal:%d}}}`, 1000*gpus))
}

// halvings leave two nodes with two GPUs each with the capacity for two new replicas.
var halvings = map[string]func(*servingCluster){
	"drain": func(m *servingCluster) { m.runCommand(`log drain_node{node_id:"n-1" drain{reason:"fan"}}`) },
	"quota": func(m *servingCluster) { m.limitGPUs(2) },
}

func TestUpdateKeepsReplicasThatItCannotReplace(t *testing.T) {
	for name, halve := range halvings {
		t.Run(name, func(t *testing.T) {
			m := newServingCluster(t, 2, 2)
			id := m.deployShape(4, 1, "")
			m.submitBacklog()
			m.deployShape(4, 1, "retries:1")
			halve(m)
			m.simulateWithMinimum(time.Minute, 4)
			const remedy = "with 2 of 4 replicas, run: llmos serve --allow-fewer-replicas"
			if x := m.loop.Explain(id); !strings.Contains(x.Remedy, remedy) {
				t.Errorf("Explain() = %v, want the remedy %q", x, remedy)
			}
			m.simulateWithMinimum(2*time.Minute, 4)
			m.checkOutcome(id, 3, 4, 0)

			m.deployShape(4, 1, "retries:2")
			m.simulateWithMinimum(time.Minute, 4)
			m.allowFewerReplicas(id)
			m.simulateFor(3 * time.Minute)
			m.checkOutcome(id, 4, 2, 0)

			m.deployShape(4, 1, "retries:3")
			if m.log.State().Job(id).Serving.AllowFewerReplicas {
				t.Error("the next revision has inherited the consent")
			}
		})
	}
}

func TestRollbackKeepsReplicasThatItCannotReplace(t *testing.T) {
	m := newServingCluster(t, 2, 2)
	id := m.deployShape(4, 1, "")
	m.loading = map[string]bool{"chat-1_4": true}
	m.deployShape(4, 1, "retries:1")
	m.simulateFor(time.Minute)
	m.limitGPUs(3)
	clear(m.loading)
	m.simulateFor(2 * time.Second)
	m.simulateWithMinimum(10*time.Minute, 4)
	m.limitGPUs(4)
	m.simulateFor(2 * time.Minute)
	m.checkOutcome(id, 3, 4, 0)
}

func TestDrainForecast(t *testing.T) {
	for _, c := range []struct {
		name            string
		replicas, quota int
		stopAtMS        int64
		want            string
	}{
		{"spare capacity", 2, 4, 1, ""},
		{"quota for one move at a time", 2, 3, 1, ""},
		{"no spare quota", 1, 1, 1, "until the replacements are ready, the drain leaves service chat-1 with 0 of 1 replica ("},
		{"full cluster", 4, 4, 1, "the drain leaves service chat-1 with 2 of 4 replicas ("},
		{"no deadline", 4, 4, 0, "the drain will wait for service chat-1, because the other nodes can run only 2 of 4 replicas ("},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newServingCluster(t, 2, 2)
			m.limitGPUs(c.quota)
			m.deployShape(c.replicas, 1, "")
			drain := &pb.DrainNode{NodeId: m.nodeOfReplica("chat-1_0"), Drain: &pb.Drain{StopAtMs: c.stopAtMS}}
			got := strings.Join(m.loop.PrepareDrainForecast(drain, controller.NoPools)(), "\n")
			if !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
				t.Errorf("the warnings are %q, want %q", got, c.want)
			}
		})
	}
}

func TestUpdateForecastCountsOnlyCapacityThatTheServiceGets(t *testing.T) {
	for other, fits := range map[string]bool{
		"priority:10": true,
		"priority:50": false,
	} {
		m := newServingCluster(t, 4)
		id := m.deployShape(2, 1, "")
		m.runCommand(fmt.Sprintf(`log submit_job{user:"ann" spec{name:"train" kind:JOB_KIND_BATCH min_run_ms:1000 %s
			roles{name:"main" count:1 command:"x" resources{cpu_milli:1000 gpus:2}}}}`, other))
		m.simulateFor(time.Minute)
		spec := proto.CloneOf(m.log.State().Job(id).Spec)
		spec.Roles[0].Resources.Gpus = 2
		if got := m.loop.PrepareUpdateForecast(id, spec, 0, controller.NoPools)(); (got == nil) != fits {
			t.Errorf("beside a job with %s, the shortfall is %v, want all replicas to fit: %t", other, got, fits)
		}
		m.deployShape(2, 2, "")
		m.simulateFor(3 * time.Minute)
		if fits {
			m.checkOutcome(id, 2, 2, 0)
		} else {
			m.checkOutcome(id, 3, 2, 1)
		}
	}
}

func TestUpdateWaitsForShortMinimumRunTime(t *testing.T) {
	for minRunMS, fits := range map[int]bool{0: true, 3_600_000: false} {
		m := newServingCluster(t, 4)
		id := m.deployShape(2, 1, "")
		m.runCommand(fmt.Sprintf(`log submit_job{user:"bob" spec{name:"train" kind:JOB_KIND_BATCH min_run_ms:%d priority:10
			roles{name:"main" count:1 command:"x" resources{cpu_milli:1000 gpus:2}}}}`, minRunMS))
		m.simulateFor(5 * time.Second)
		spec := proto.CloneOf(m.log.State().Job(id).Spec)
		spec.Roles[0].Resources.Gpus = 2
		if got := m.loop.PrepareUpdateForecast(id, spec, 0, controller.NoPools)(); (got == nil) != fits {
			t.Errorf("with min_run_ms %d, the shortfall is %v, want all replicas to fit: %t", minRunMS, got, fits)
		}
		if fits {
			m.deployShape(2, 2, "")
			m.simulateWithMinimum(3*time.Minute, 1)
			m.checkOutcome(id, 2, 2, 0)
		}
	}
}

func TestUpdateForecastLooksBehindLongBacklog(t *testing.T) {
	m := newServingCluster(t, 4)
	id := m.deployShape(2, 1, "")
	m.runCommand(`log submit_job{user:"bob" spec{name:"sweep" kind:JOB_KIND_BATCH priority:50 array{count:6000}
		roles{name:"main" count:1 command:"x" resources{cpu_milli:1}}}}`)
	if got := m.loop.PrepareUpdateForecast(id, m.log.State().Job(id).Spec, 0, controller.NoPools)(); got != nil {
		t.Errorf("the shortfall is %v, want none", got)
	}
}

func TestUpdateForecastUsesAllCapacityOfVictim(t *testing.T) {
	m := newServingCluster(t, 4, 4)
	id := m.deployShape(4, 1, "")
	m.runCommand(`log drain_node{node_id:"n-0" drain{reason:"fan"}}`)
	m.runCommand(`log submit_job{user:"bob" spec{name:"train" kind:JOB_KIND_BATCH priority:10
		roles{name:"main" count:1 command:"x" resources{cpu_milli:1000 gpus:2}}}}`)
	m.simulateFor(2 * time.Minute)
	if got := m.loop.PrepareUpdateForecast(id, m.log.State().Job(id).Spec, 0, controller.NoPools)(); got != nil {
		t.Errorf("the shortfall is %v, want none", got)
	}
}
