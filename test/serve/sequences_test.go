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
	sequences   = 3  // default number of sequences; SEQUENCES overrides it
	ofSite      = 20 // maximum number of sequences per cluster
	devices     = 6  // devices per cluster
	askedAtOnce = 8
)

// TestServiceSurvivesRandomOperationSequences applies overlapping updates, scaling, crashes, node
// drains and full clusters to a service under load, in random order. Only requests that a crashed
// replica had started to answer may fail. Each sequence must end in the requested state.
func TestServiceSurvivesRandomOperationSequences(t *testing.T) {
	left := sequences
	if many, err := strconv.Atoi(os.Getenv("SEQUENCES")); err == nil {
		left = many
	}
	for site := uint64(1); left > 0; site++ {
		n := min(left, ofSite)
		left -= n
		t.Run(fmt.Sprint("site ", site), func(t *testing.T) {
			m := &months{site: newSite(t), random: rand.New(rand.NewPCG(site, 0)), replicas: 2}
			m.update()
			m.scale(2)
			m.until("count", "its replicas", ready(2))
			m.load = newLoadGenerator("count", m.key, m.doors...)
			ctx, stop := context.WithCancel(m.ctx)
			ended := make(chan struct{})
			go func() { defer close(ended); m.load.run(ctx, askedAtOnce) }()
			defer func() { stop(); <-ended }()
			for range n {
				m.sequence()
			}
		})
	}
}

// months applies random operations to one service under load, and tracks the expected state.
type months struct {
	*site
	load     *loadGenerator
	random   *rand.Rand
	replicas int32
	updates  int
	crashes  int
	fillers  int
	drained  string
	story    []string
}

func (m *months) sequence() {
	m.t.Helper()
	m.story, m.crashes = nil, 0
	began := time.Now()
	for range 2 + m.random.IntN(4) {
		switch m.random.IntN(5) {
		case 0:
			m.update()
		case 1:
			m.scale(2 + m.random.Int32N(3))
		case 2:
			m.crash()
		case 3:
			m.drain()
		default:
			m.fill()
		}
		m.asked(5 + m.random.IntN(40))
	}
	m.clear()
	m.until("count", fmt.Sprintf("%d replicas after %s", m.replicas, strings.Join(m.story, ", ")), ready(m.replicas))
	m.asked(2 * askedAtOnce)
	got := m.load.takeStats()
	m.t.Logf("%s: %.1f s; %s", strings.Join(m.story, ", "), time.Since(began).Seconds(), &got)
	for _, fault := range got.failures {
		m.t.Errorf("%s: %s", strings.Join(m.story, ", "), fault)
	}
	if got.aborted > m.crashes*askedAtOnce || got.disconnected > 0 {
		m.t.Errorf("%s: %d answers were cut, and %d lost with their gateway", strings.Join(m.story, ", "), got.aborted, got.disconnected)
	}
}

func (m *months) asked(requests int) {
	m.t.Helper()
	if err := m.load.waitForRequests(m.ctx, requests); err != nil {
		m.t.Fatalf("%s: %v", strings.Join(m.story, ", "), err)
	}
}

func (m *months) say(format string, args ...any) {
	m.story = append(m.story, fmt.Sprintf(format, args...))
}

func (m *months) update() {
	m.t.Helper()
	m.updates++
	m.say("update %d", m.updates)
	exe, err := os.Executable()
	if err != nil {
		m.t.Fatal(err)
	}
	path := filepath.Join(m.t.TempDir(), "count.yaml")
	text := fmt.Sprintf("name: count\nservice: {engine: llama.cpp, health: {ready: {http: /health, every: 200ms}}}\ncommand: [%q]\n"+
		"env: {%s: 20ms, %s: 300ms, VERSION: %q}\nports: [http]\nresources: {cpu: 100m, memory: 64Mi, gpus: 1}\n", exe, countPauseEnv, countLoadEnv, strconv.Itoa(m.updates))
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		m.t.Fatal(err)
	}
	m.run("serve", path, "--no-wait", "--stop-first")
}

func (m *months) scale(replicas int32) {
	m.t.Helper()
	m.say("%d replicas", replicas)
	m.replicas = replicas
	m.run("scale", "count", fmt.Sprint(replicas))
}

// crash kills a replica if at least one other replica is ready.
func (m *months) crash() {
	m.t.Helper()
	v, err := m.cl.GetJob(m.ctx, &pb.GetJobRequest{JobId: "count"})
	if err != nil || v.GetService().GetReady() < 2 {
		return
	}
	if m.killed(m.replica("count").GetJob().GetId()) { // killed returns false if the replica has just been replaced.
		m.say("a crash")
		m.crashes++
	}
}

func (m *months) drain() {
	m.t.Helper()
	if m.drained != "" {
		return
	}
	m.drained = m.c.Agents[m.random.IntN(len(m.c.Agents))].Name
	m.say("%s is drained", m.drained)
	m.run("drain", m.drained, "--now")
}

// fill starts jobs that occupy every device that the service does not use.
func (m *months) fill() {
	m.t.Helper()
	if m.fillers > 0 {
		return
	}
	m.say("a full cluster")
	for range devices - int(m.replicas) {
		m.fillers++
		m.run("run", "--name", fmt.Sprint("full-", m.fillers), "--gpus", "1", "--", "sleep", "1000")
	}
}

// clear removes the obstacles that earlier operations created, such as the jobs started by fill.
func (m *months) clear() {
	m.t.Helper()
	for ; m.fillers > 0; m.fillers-- {
		m.run("stop", fmt.Sprint("full-", m.fillers))
	}
	if m.drained != "" {
		m.run("drain", m.drained, "--undo")
		m.drained = ""
	}
}
