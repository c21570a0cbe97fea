// Package copies checks that real servers lose no acknowledged write when their data directories
// are copied, rolled back and started in any order. RUNS sets the number of runs; make copies does
// twenty.
package copies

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
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const (
	runEnv = "RUNS"
	rounds = 3
)

// history is one test run: a cluster and the jobs that it has acknowledged.
type history struct {
	*testing.T
	*rand.Rand
	c     *fixture.Cluster
	acked map[string]string // job ID by name
}

func TestAcknowledgedJobsSurviveDataDirRollback(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	runs, seed := 1, uint64(time.Now().UnixNano())
	if n, err := strconv.Atoi(os.Getenv(runEnv)); err == nil {
		runs = n
	}
	if n, err := strconv.ParseUint(os.Getenv("SEED"), 10, 64); err == nil {
		seed = n
	}
	for i := range uint64(runs) {
		t.Run(fmt.Sprint("seed ", seed+i), func(t *testing.T) {
			c := fixture.Start(t, rig.Config{Servers: 3, Timing: "fast"})
			h := &history{T: t, Rand: rand.New(rand.NewPCG(seed+i, 2)), c: c, acked: map[string]string{}}
			h.submitJobs()
			for range rounds {
				h.rollBackOrCopyServer()
				h.checkAcknowledgedJobsSurvive()
			}
			t.Logf("%d jobs were acknowledged, and all are known", len(h.acked))
		})
	}
}

// submitJobs submits a few jobs to the running servers and records the acknowledged ones.
func (h *history) submitJobs() {
	h.Helper()
	cl, err := h.c.Client()
	if err != nil {
		h.Fatal(err)
	}
	defer cl.Close()
	for range 3 + h.IntN(10) {
		name := fmt.Sprintf("j%d", len(h.acked))
		resp, err := cl.SubmitJob(h.c.Ctx, &pb.SubmitJobRequest{RequestId: name, Spec: &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50,
			Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 100, MemoryBytes: 1 << 20}}}}})
		if err != nil {
			h.Fatalf("submit %s: %v", name, err)
		}
		h.acked[name] = resp.JobId
	}
}

// rollBackOrCopyServer makes one server lag, and then either rolls back another server's data directory or starts
// a copy of it.
func (h *history) rollBackOrCopyServer() {
	order := h.Perm(3)
	old, lagging, current := h.c.Servers[order[0]], h.c.Servers[order[1]], h.c.Servers[order[2]]
	old.Kill()
	oldCopy := filepath.Join(h.c.Dir, "past")
	h.c.Must(rig.CopyDir(old.DataDir, oldCopy))
	h.c.Must(old.Start())
	h.c.Must(h.c.WaitReady(h.c.Ctx))
	lagging.Kill()
	h.submitJobs() // The other two servers commit these jobs, and one of those servers is rolled back later.
	old.Kill()
	switch what := h.IntN(3); what {
	case 0, 1:
		h.Logf("power cut; %s is rolled back (%s)", old.Name, []string{"with new files", "in place"}[what])
		current.Kill()
		h.c.Must([]func(string, string) error{rig.CopyDir, rig.OverwriteDir}[what](oldCopy, old.DataDir))
		for _, i := range h.Perm(3) {
			h.c.Must(h.c.Servers[i].Start())
		}
	case 2:
		h.Logf("starting %s and a copy of %s, and then all servers", lagging.Name, old.Name)
		twin, err := old.Clone(fmt.Sprintf("twin%d", len(h.acked)))
		h.c.Must(err)
		h.c.Must(rig.CopyDir(oldCopy, twin.DataDir))
		current.Kill()
		h.c.Must(lagging.Start())
		h.c.Must(twin.Start())
		defer twin.Kill()
		// A restarted server restricts its votes for 12 election timeouts (8.4 s). The wait must
		// end before that restriction expires.
		rig.AwaitChange(h.c.Dir, 7*time.Second, func() bool { return h.leader() != "" })
		if id := h.leader(); id != "" {
			h.Errorf("server %s was elected with the vote of a rolled-back server, want no leader", id)
		}
		h.c.Must(current.Start())
		h.c.Must(old.Start())
	}
}

// leader returns the ID of the current leader, or "" if no server reports one.
func (h *history) leader() string {
	ctx, cancel := context.WithTimeout(h.c.Ctx, time.Second)
	defer cancel()
	status, err := h.c.Status(ctx)
	if err != nil {
		return ""
	}
	return status.LeaderId
}

// checkAcknowledgedJobsSurvive waits until all servers are voters again, possibly under new IDs, and verifies that every
// acknowledged job exists.
func (h *history) checkAcknowledgedJobsSurvive() {
	h.Helper()
	if err := h.c.WaitReady(h.c.Ctx); err != nil {
		h.Fatal(err)
	}
	cl, err := h.c.Client()
	h.c.Must(err)
	defer cl.Close()
	jobs, err := cl.ListJobs(h.c.Ctx, &pb.ListJobsRequest{All: true})
	h.c.Must(err)
	known := map[string]bool{}
	for _, j := range jobs.Jobs {
		known[j.Job.Id] = true
	}
	var lost []string
	for name, id := range h.acked {
		if !known[id] {
			lost = append(lost, name)
		}
	}
	if len(lost) > 0 {
		h.Fatalf("ListJobs() lacks some of the %d acknowledged jobs: %s; want all", len(h.acked), strings.Join(lost, " "))
	}
}
