// Package sites trains with llmos.torch.Sites on real clusters.
//
// The tests in rounds_test.go need only Debian's PyTorch. `make e2e-sites` also runs the others, which put two
// sites behind NAT routers with slow links.
package sites

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// testCluster is a cluster whose tasks can read the scripts in dir.
type testCluster struct {
	*fixture.Cluster
	dir    string
	python string
	jobs   int
}

func runScript(t testing.TB, script string) {
	t.Helper()
	if out, err := exec.Command("bash", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func startCluster(t *testing.T, python string, cfg rig.Config, timeout time.Duration) *testCluster {
	dir := t.TempDir()
	runScript(t, fmt.Sprintf("cp testdata/*.py %[1]s; chmod -R a+rX %[1]s; chmod a+x %[1]s/..", dir))
	cfg.NoSharedDir = true
	return &testCluster{Cluster: fixture.StartWithTimeout(t, cfg, timeout), dir: dir, python: python}
}

// submit runs a script with the given fields of a job file, and returns the job's ID.
func (c *testCluster) submit(fields, script string, args ...string) string {
	c.T.Helper()
	c.jobs++
	name := fmt.Sprint("job", c.jobs)
	command, err := json.Marshal(append([]string{c.python, filepath.Join(c.dir, script)}, args...))
	c.Must(err)
	const template = "{name: %s, command: %s, resources: {cpu: 0.1, memory: 2Gi}, env: {HF_HUB_OFFLINE: '1'}, %s}"
	file := filepath.Join(c.dir, name+".yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, template, name, command, fields), 0o644))
	c.MustRun("run", file)
	return name + "-1"
}

func siteJob(array string, site int) string { return fmt.Sprintf("%s_%d", array, site) }

func (c *testCluster) awaitEnd(job string) *pb.JobView {
	c.T.Helper()
	return c.WaitForJob(job, "the job's end", func(v *pb.JobView) bool { return client.Finished(v.Job.State) })
}

func (c *testCluster) awaitSuccess(job string) *pb.JobView {
	c.T.Helper()
	view := c.awaitEnd(job)
	if view.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		c.T.Fatalf("job %s has failed: %s\n%s", job, view.Job.Reason, c.MustRun("logs", job))
	}
	return view
}

// awaitRun waits until the rounds of a running array satisfy a condition.
func (c *testCluster) awaitRun(array, what string, match func(*pb.SiteRun) bool) *pb.SiteRun {
	c.T.Helper()
	view := c.WaitForJob(array, what, func(v *pb.JobView) bool { return match(v.SiteRun) || client.Finished(v.Job.State) })
	if !match(view.SiteRun) {
		c.T.Fatalf("job %s has ended before %s:\n%s", array, what, c.MustRun("logs", array))
	}
	return view.SiteRun
}

func (c *testCluster) awaitRound(array string, number uint64) *pb.SiteRun {
	c.T.Helper()
	return c.awaitRun(array, fmt.Sprint("round ", number), func(run *pb.SiteRun) bool { return run.GetClosedRound() >= number })
}

// record is a line that a script prints. Each script sets only some fields.
type record struct {
	Round      int
	Step       int
	Members    []int
	Digest     string // of the model's parameters
	Batches    string // digest of the training data
	Mean       float64
	Loss       float64
	Seconds    float64
	Epoch      int
	Parameters int64
	ExtraBytes int64 `json:"extra_bytes"`
}

func (c *testCluster) records(job string) (all []record) {
	c.T.Helper()
	for line := range strings.Lines(c.MustRun("logs", job)) {
		if _, text, found := strings.Cut(line, "record {"); found {
			var r record
			c.Must(json.Unmarshal([]byte("{"+text), &r))
			all = append(all, r)
		}
	}
	return all
}

// finishSites waits for an array with two sites, and returns the records of each. It checks that both sites
// had the same weights after each round that both have reported, and that both have reached the same round.
func (c *testCluster) finishSites(array string) (sites [2][]record) {
	c.T.Helper()
	c.awaitSuccess(array)
	digests := map[int]string{}
	for i := range sites {
		sites[i] = c.records(siteJob(array, i))
		if len(sites[i]) == 0 {
			c.T.Fatalf("site %d has printed no record", i)
		}
		for _, r := range sites[i] {
			if known, isKnown := digests[r.Round]; isKnown && known != r.Digest {
				c.T.Fatalf("the sites have different weights after round %d", r.Round)
			}
			digests[r.Round] = r.Digest
		}
	}
	if a, b := last(sites[0]).Round, last(sites[1]).Round; a != b {
		c.T.Fatalf("the sites have ended after the rounds %d and %d", a, b)
	}
	return sites
}

func last(records []record) record { return records[len(records)-1] }

func countRoundsWithBothSites(records []record) (count int) {
	for _, r := range records {
		if slices.Equal(r.Members, []int{0, 1}) {
			count++
		}
	}
	return count
}
