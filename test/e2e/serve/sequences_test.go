package serve

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	defaultSequences       = 3  // default number of sequences; SEQUENCES overrides it
	maxSequencesPerCluster = 20 // maximum number of sequences per cluster
	clusterGPUs            = 6  // devices per cluster
	concurrentRequests     = 8
)

// TestServiceSurvivesRandomOperationSequences applies overlapping updates, scaling, crashes, node
// drains and full clusters to a service under load, in random order. Only requests that a crashed
// replica had started to answer may fail. Each sequence must end in the requested state.
func TestServiceSurvivesRandomOperationSequences(t *testing.T) {
	left := defaultSequences
	if os.Getenv(enginesEnv) == "" { // make test-all runs a short variant
		left = 1
	}
	if many, err := strconv.Atoi(os.Getenv("SEQUENCES")); err == nil {
		left = many
	}
	for seed := uint64(1); left > 0; seed++ {
		n := min(left, maxSequencesPerCluster)
		left -= n
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := &sequenceRunner{servingCluster: startCluster(t), random: rand.New(rand.NewPCG(seed, 0)), replicas: 2}
			m.updateService()
			m.scaleService(2)
			m.WaitForJob("count", "ready replicas", hasReadyReplicas(2))
			m.load = newLoadGenerator("count", m.key, m.gateways...)
			ctx, stop := context.WithCancel(m.Ctx)
			ended := make(chan struct{})
			go func() { defer close(ended); m.load.run(ctx, concurrentRequests) }()
			defer func() { stop(); <-ended }()
			for range n {
				m.runRandomOperationsUnderLoad()
			}
		})
	}
}

// sequenceRunner applies random operations to one service under load, and tracks the expected
// state.
type sequenceRunner struct {
	*servingCluster
	load       *loadGenerator
	random     *rand.Rand
	replicas   int32
	updates    int
	crashes    int
	fillers    int
	drained    string
	operations []string
}

func (m *sequenceRunner) runRandomOperationsUnderLoad() {
	m.T.Helper()
	m.operations, m.crashes = nil, 0
	began := time.Now()
	for range 2 + m.random.IntN(4) {
		switch m.random.IntN(5) {
		case 0:
			m.updateService()
		case 1:
			m.scaleService(2 + m.random.Int32N(3))
		case 2:
			m.crashReplica()
		case 3:
			m.drainRandomNode()
		default:
			m.fillClusterWithJobs()
		}
		m.waitForRequests(5 + m.random.IntN(40))
	}
	m.stopFillerJobsAndUndrain()
	m.WaitForJob("count", fmt.Sprintf("%d replicas after %s", m.replicas, strings.Join(m.operations, ", ")), hasReadyReplicas(m.replicas))
	m.waitForRequests(2 * concurrentRequests)
	got := m.load.takeStats()
	m.T.Logf("%s: %.1f s; %s", strings.Join(m.operations, ", "), time.Since(began).Seconds(), &got)
	for _, fault := range got.failures {
		m.T.Errorf("after %s, a request failed with %q, want no failures", strings.Join(m.operations, ", "), fault)
	}
	if got.aborted > m.crashes*concurrentRequests || got.disconnected > 0 {
		m.T.Errorf("after %s, %d streams were aborted and %d were disconnected, want aborts only from crashes and no disconnects", strings.Join(m.operations, ", "), got.aborted, got.disconnected)
	}
}

func (m *sequenceRunner) waitForRequests(requests int) {
	m.T.Helper()
	if err := m.load.waitForRequests(m.Ctx, requests); err != nil {
		m.T.Fatalf("after %s, waiting for requests failed: %v", strings.Join(m.operations, ", "), err)
	}
}

func (m *sequenceRunner) recordOperation(format string, args ...any) {
	m.operations = append(m.operations, fmt.Sprintf(format, args...))
}

func (m *sequenceRunner) updateService() {
	m.T.Helper()
	m.updates++
	m.recordOperation("update %d", m.updates)
	exe, err := os.Executable()
	if err != nil {
		m.T.Fatal(err)
	}
	path := filepath.Join(m.T.TempDir(), "count.yaml")
	text := fmt.Sprintf("name: count\nservice: {engine: llama.cpp, health: {ready: {http: /health, every: 200ms}}}\ncommand: [%q]\n"+
		"env: {%s: 20ms, %s: 300ms, VERSION: %q}\nports: [http]\nresources: {cpu: 100m, memory: 64Mi, gpus: 1}\n", exe, countPauseEnv, countLoadEnv, strconv.Itoa(m.updates))
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		m.T.Fatal(err)
	}
	m.mustRunCLI("serve", path, "--no-wait", "--stop-first")
}

func (m *sequenceRunner) scaleService(replicas int32) {
	m.T.Helper()
	m.recordOperation("%d replicas", replicas)
	m.replicas = replicas
	m.mustRunCLI("scale", "count", fmt.Sprint(replicas))
}

// crashReplica kills a replica if at least one other replica is ready.
func (m *sequenceRunner) crashReplica() {
	m.T.Helper()
	v, err := m.api.GetJob(m.Ctx, &pb.GetJobRequest{JobId: "count"})
	if err != nil || v.GetService().GetReady() < 2 {
		return
	}
	if m.tryKillProgram(m.readyReplica("count").GetJob().GetId()) { // tryKillProgram returns false if the replica has just been replaced.
		m.recordOperation("a crash")
		m.crashes++
	}
}

func (m *sequenceRunner) drainRandomNode() {
	m.T.Helper()
	if m.drained != "" {
		return
	}
	m.drained = m.Agents[m.random.IntN(len(m.Agents))].Name
	m.recordOperation("%s is drained", m.drained)
	m.mustRunCLI("drain", m.drained, "--now")
}

// fillClusterWithJobs starts jobs that occupy every device that the service does not use.
func (m *sequenceRunner) fillClusterWithJobs() {
	m.T.Helper()
	if m.fillers > 0 {
		return
	}
	m.recordOperation("a full cluster")
	for range clusterGPUs - int(m.replicas) {
		m.fillers++
		m.mustRunCLI("run", "--name", fmt.Sprint("full-", m.fillers), "--gpus", "1", "--", "sleep", "1000")
	}
}

// stopFillerJobsAndUndrain undoes earlier operations: it stops the filler jobs and undoes the drain.
func (m *sequenceRunner) stopFillerJobsAndUndrain() {
	m.T.Helper()
	for ; m.fillers > 0; m.fillers-- {
		m.mustRunCLI("stop", fmt.Sprint("full-", m.fillers))
	}
	if m.drained != "" {
		m.mustRunCLI("drain", m.drained, "--undo")
		m.drained = ""
	}
}
