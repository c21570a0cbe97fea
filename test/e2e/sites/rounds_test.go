package sites

import (
	"math"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

const twoSites = "array: 2"

func startFlatCluster(t *testing.T) *testCluster {
	const python = "/usr/bin/python3"
	const findTorch = "import importlib.util as u; assert u.find_spec('torch')"
	if testing.Short() || exec.Command(python, "-c", findTorch).Run() != nil {
		t.Skip("slow test that needs Debian's PyTorch; run make frameworks test-all")
	}
	return startCluster(t, python, rig.Config{Servers: 1, Agents: 3, Timing: "fast"}, 3*time.Minute)
}

// checkChanges compares the change of the mean weight in each round after the first.
func checkChanges(t *testing.T, records []record, want ...float64) {
	t.Helper()
	var got []float64
	for i := 1; i < len(records); i++ {
		got = append(got, records[i].Mean-records[i-1].Mean)
	}
	if !slices.EqualFunc(got, want, func(a, b float64) bool { return math.Abs(a-b) < 0.05 }) {
		t.Errorf("the rounds have changed the weights by %.3f, want %.3f", got, want)
	}
}

func (c *testCluster) checkOutput(want string, args ...string) {
	c.T.Helper()
	out, err := c.Command(c.Ctx, args...).CombinedOutput()
	if err != nil || !strings.Contains(string(out), want) {
		c.T.Errorf("the output of llmos %s lacks %q:\n%s", strings.Join(args, " "), want, out)
	}
}

func TestSitesAverageBfloat16TensorsOnADevice(t *testing.T) {
	c := startFlatCluster(t)
	sites := c.finishSites(c.submit(twoSites+", count: 2", "known.py", "device", "3"))
	// The mean change is 3. With a momentum of 0.5, the velocity is 3, 4.5 and 5.25.
	checkChanges(t, sites[0], 3+4.5/2, 3+5.25/2)
}

func TestInvalidContributionIsLeftOut(t *testing.T) {
	c := startFlatCluster(t)
	for fault, cause := range map[string]string{"nan": "not finite", "weights": "started from other weights"} {
		array := c.submit(twoSites, "known.py", fault, "4")
		checkChanges(t, c.finishSites(array)[0], 2, 3, 3)
		c.checkOutput("round 2 left out site 1, because", "logs", array)
		c.checkOutput(cause, "logs", array)
		c.checkOutput(cause, "why", siteJob(array, 1))
	}
}

func TestSlowSiteStopsDelayingTheOthers(t *testing.T) {
	c := startFlatCluster(t)
	array := c.submit(twoSites+", retries: 2", "known.py", "slow", "10")
	slow := c.awaitEnd(siteJob(array, 1)).Job
	site := c.awaitRound(array, 1).Sites[1]
	if slow.Epoch != 2 || site.Epoch != 2 || site.MissedRounds != 6 {
		t.Errorf("attempt %d of %d has joined last, after %d missed rounds; want 2, 2 and 6", site.Epoch, slow.Epoch, site.MissedRounds)
	}
	c.checkOutput("left out of 6 rounds in a row, because its contribution did not arrive in time", "logs", slow.Id)
}

func TestSiteWithAnotherModelFailsWithTheDifference(t *testing.T) {
	c := startFlatCluster(t)
	array := c.submit(twoSites, "known.py", "layout", "2")
	if state := c.awaitEnd(siteJob(array, 1)).Job.State; state != pb.JobState_JOB_STATE_FAILED {
		t.Errorf("the site with the other model ends as %v", state)
	}
	c.checkOutput(`this site has "0: float32 [301, 500]" where the run has "0: float32 [300, 500]"`, "logs", siteJob(array, 1))
	c.awaitSuccess(siteJob(array, 0))
	checkChanges(t, c.records(siteJob(array, 0)), 2)
}

func TestRunContinuesAfterAllSitesHaveFailed(t *testing.T) {
	c := startFlatCluster(t)
	first := c.submit(twoSites, "known.py", "exit", "14")
	c.awaitEnd(first)
	before := last(c.records(siteJob(first, 0)))

	second := c.submit(twoSites+", resume: "+first, "known.py", "none", "14")
	c.awaitSuccess(second)
	after := append(c.records(siteJob(second, 0)), c.records(siteJob(second, 1))...)
	resumed := slices.MinFunc(after, func(a, b record) int { return a.Round - b.Round })
	wantChange := 0.0
	for _, site := range resumed.Members {
		wantChange += 2 * float64(site+1) / float64(len(resumed.Members))
	}
	if before.Round != 12 || resumed.Round != 13 {
		t.Fatalf("the run has stopped after round %d and continued with round %d, want 12 and 13", before.Round, resumed.Round)
	}
	checkChanges(t, []record{before, resumed}, wantChange)
}

func TestMisuseHasNoSilentResult(t *testing.T) {
	c := startFlatCluster(t)
	single := c.submit("retries: 0", "misuse.py")
	c.MustRun("run", "--name", "sweep", "--param", "rate=1,2", "--cpu", "0.1", "--", c.python, filepath.Join(c.dir, "known.py"), "none", "1")
	c.awaitSuccess(single)
	c.awaitEnd("sweep-1")
	c.checkOutput("would average the runs of the sweep", "logs", "sweep-1")

	late := c.submit("array: {count: 2, parallel: 1}", "known.py", "none", "1")
	c.awaitSuccess(late)
	c.checkOutput("has contributed to no round", "logs", siteJob(late, 1))
}
