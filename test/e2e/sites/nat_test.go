package sites

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/rounds"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/test/manual"
)

// largeModel has 4 million parameters.
var largeModel = []string{"--width=256", "--layers=5", "--rate=1e-3", "--batch=2"}

// trainAlone runs the training script in one process, which takes the batches of the given number of ranks.
func (c natCluster) trainAlone(ranks int, args ...string) []record {
	c.T.Helper()
	job := c.submit("where: 'zone = hub'", "train.py", append([]string{"--synchronous", fmt.Sprint("--streams=", ranks)}, args...)...)
	c.awaitSuccess(job)
	return c.records(job)
}

func TestLossIsCloseToSynchronousTraining(t *testing.T) {
	c := startNATCluster(t)
	for _, seed := range []string{"--seed=0", "--seed=1"} {
		synchronous := last(c.trainAlone(4, seed)).Loss
		oneSite := last(c.trainAlone(2, seed)).Loss
		for _, wrap := range []string{"--wrap=ddp", "--wrap=fsdp"} {
			records := c.finishSites(c.submitSites("", "train.py", seed, wrap))[0]
			loss := last(records).Loss
			t.Logf("%s %s: loss %.3f (%+.1f%%), synchronous %.3f, one site %.3f; %d parameters; %d of %d rounds with both sites",
				seed, wrap, loss, 100*(loss/synchronous-1), synchronous, oneSite, last(records).Parameters,
				countRoundsWithBothSites(records), len(records))
			if loss > 1.07*synchronous || loss >= oneSite {
				t.Error("the loss must be within 7% of synchronous training, and below that of one site")
			}
		}
	}
}

// TestTimeToLoss reports a performance figure. Gloo would need half an hour, so its time is the product of its
// time for a step and the steps that synchronous training needs.
func TestTimeToLoss(t *testing.T) {
	args := append([]string{"--steps=300"}, largeModel...)
	var reached record
	var synchronous []record
	t.Run("sites", func(t *testing.T) {
		c := startNATCluster(t)
		reached = last(c.finishSites(c.submitSites("", "train.py", args...))[0])
		synchronous = c.trainAlone(4, append(args, "--every=10", "--evaluate=10")...)
	})
	t.Run("gloo", func(t *testing.T) {
		c := startClusterWithSlowLinks(t)
		job := c.submit("count: 2, one_per_node: true", "train.py", append(args, "--synchronous", "--streams=2", "--steps=7", "--every=1")...)
		c.awaitSuccess(job)
		steps := c.records(job)
		stepSeconds := (steps[5].Seconds - steps[0].Seconds) / 5
		at := slices.IndexFunc(synchronous, func(r record) bool { return r.Loss <= reached.Loss })
		if at < 0 {
			t.Fatalf("synchronous training has not reached the loss %.3f", reached.Loss)
		}
		seconds := stepSeconds * float64(synchronous[at].Step)
		t.Logf("loss %.3f: sites %.0f s for %d steps; Gloo %.0f s for %d steps of %.2f s; %.1f times sooner",
			reached.Loss, reached.Seconds, reached.Step, seconds, synchronous[at].Step, stepSeconds, seconds/reached.Seconds)
	})
}

func TestBytesAndMemoryForEachParameter(t *testing.T) {
	c := startNATCluster(t)
	array := c.submitSites("", "train.py", append([]string{"--steps=50", "--every=5", "--wrap=fsdp", "--dtype=bfloat16"}, largeModel...)...)
	const from, to = 2, 9 // the rounds between two snapshots
	c.awaitRound(array, from)
	before := [2]int64{c.linkBytes(0), c.linkBytes(1)}
	c.awaitRound(array, to)
	carried := max(c.linkBytes(0)-before[0], c.linkBytes(1)-before[1])
	records := c.finishSites(array)[0]
	parameters := last(records).Parameters
	perRound := float64(carried) / float64(parameters) / (to - from)
	t.Logf("%d parameters: the busier link carries %.2f bytes for each parameter and round", parameters, perRound)
	if perRound > 2.5 || countRoundsWithBothSites(records) != len(records) {
		t.Error("all rounds must have both sites, and need at most 2.5 bytes for each parameter")
	}

	array = c.submitSites("", "memory.py")
	c.awaitSuccess(array)
	for _, r := range c.records(array) {
		extra := float64(r.ExtraBytes) / float64(r.Parameters)
		t.Logf("a rank with outer momentum needs %.1f bytes of host memory for each of its %d parameters", extra, r.Parameters)
		if extra > 16 {
			t.Error("the limit is 16 bytes")
		}
	}
}

func TestDeviceAndTrainerHaveEqualWeights(t *testing.T) {
	c := startNATCluster(t)
	checkChanges(t, c.finishSites(c.submitSites("", "known.py", "device", "3"))[0], 3+4.5/2, 3+5.25/2)

	sites := c.finishSites(c.submitSites("", "trainer.py"))
	a, b := last(sites[0]), last(sites[1])
	if a.Step != 23 || a.Round != 5 || len(a.Members) != 2 || a.Batches == b.Batches {
		t.Errorf("the Trainers have ended as %+v and %+v, want 23 steps in 5 rounds of two sites with different data", a, b)
	}

	resumed := last(c.finishSites(c.submit("array: 2, where: zone != hub", "trainer.py", "resume"))[0])
	if resumed.Step != 23 || resumed.Round != 3 {
		t.Errorf("after a checkpoint of step 12, the Trainer has ended as %+v, want step 23 after 3 rounds", resumed)
	}
}

func hasMember(site int32, after uint64) func(*pb.SiteRun) bool {
	return func(run *pb.SiteRun) bool { return rounds.FindSite(run, site).GetMemberRound() > after }
}

func TestSiteReturnsAfterBeingCutOff(t *testing.T) {
	c := startNATCluster(t)
	array := c.submitSites("", "train.py", "--steps=100000", "--every=10")
	c.awaitRun(array, "a round with site 1", hasMember(1, 2))
	for _, missed := range []uint64{3, 25} { // the second outage needs a snapshot
		heal := c.cutOff(c.routerOf(siteJob(array, 1)))
		closed := c.awaitRound(array, 1).ClosedRound
		closed = c.awaitRound(array, closed+missed).ClosedRound
		heal()
		c.awaitRun(array, "the return of site 1", hasMember(1, closed))
		c.awaitRound(array, c.awaitRound(array, 1).ClosedRound+2)
	}
	c.MustRun("stop", array)
	c.awaitEnd(array)

	kept, returned := c.records(siteJob(array, 0)), c.records(siteJob(array, 1))
	for i, r := range kept {
		if r.Round != i+1 || r.Epoch != 1 {
			t.Fatalf("record %d of site 0 is for round %d of attempt %d; want every round, and no restart", i+1, r.Round, r.Epoch)
		}
	}
	outages := 0
	for i, r := range returned {
		if r.Round <= len(kept) && r.Digest != kept[r.Round-1].Digest {
			t.Errorf("the sites have different weights after round %d", r.Round)
		}
		if i == 0 || r.Round == returned[i-1].Round+1 {
			continue
		}
		outages++
		back := r.Round + 1 + slices.IndexFunc(kept[r.Round:], func(r record) bool { return slices.Contains(r.Members, 1) })
		t.Logf("site 1 went from round %d to round %d, and contributed to round %d", returned[i-1].Round, r.Round, back)
		if back <= r.Round || back > r.Round+3 {
			t.Error("the site must contribute within three rounds")
		}
	}
	if outages < 2 {
		t.Errorf("site 1 has caught up %d times, want at least 2", outages)
	}
}

func TestKillsLoseNoClosedRound(t *testing.T) {
	c := startNATCluster(t)
	array := c.submitSites("retries: 5", "train.py", "--steps=100000", "--every=10")
	for range 2 {
		c.awaitRun(array, "a round with site 1", hasMember(1, c.awaitRound(array, 3).ClosedRound))
		leader, err := c.Leader(c.Ctx)
		c.Must(err)
		leader.Kill()
		c.Must(c.WaitLeader(c.Ctx))
		c.Must(leader.Start())
	}

	// Site 0 is paused, so the round closes only after the hosts of site 1 are gone.
	c.awaitRun(array, "a round with site 1", hasMember(1, c.awaitRound(array, 1).ClosedRound))
	announced := c.pauseAndAwaitAnnouncement(array)
	router := c.routerOf(siteJob(array, 1))
	hosts := c.Agents[2*router : 2*router+2]
	for _, agent := range hosts {
		agent.KillHost()
	}
	c.signalSite(siteJob(array, 0), syscall.SIGCONT)
	c.awaitRound(array, announced+3)
	for _, agent := range hosts {
		c.Must(agent.Start())
	}
	c.awaitRun(array, "the return of site 1", hasMember(1, announced+3))
	c.awaitRound(array, c.awaitRound(array, 1).ClosedRound+2)
	c.MustRun("stop", array)
	c.awaitEnd(array)

	kept := c.records(siteJob(array, 0))
	for i, r := range kept {
		if r.Round != i+1 || r.Epoch != 1 {
			t.Fatalf("record %d of site 0 is for round %d of attempt %d; want every round, and no restart", i+1, r.Round, r.Epoch)
		}
	}
	if members := kept[announced-1].Members; !slices.Contains(members, 1) {
		t.Errorf("round %d has the members %v, but site 1 had announced its contribution", announced, members)
	}
	restarted := c.records(siteJob(array, 1))[0]
	if restarted.Epoch == 1 || restarted.Digest != kept[restarted.Round-1].Digest {
		t.Errorf("attempt %d of site 1 has other weights than site 0 after round %d", restarted.Epoch, restarted.Round)
	}
}

func (c natCluster) signalSite(job string, signal syscall.Signal) {
	for _, task := range c.WaitForJob(job, "tasks", func(v *pb.JobView) bool { return len(v.Tasks) > 0 }).Tasks {
		at := slices.IndexFunc(c.Agents, func(agent *rig.Process) bool { return agent.HasTask(task.Id) })
		c.Must(c.Agents[at].SignalTask(task.Id, signal))
	}
}

// pauseAndAwaitAnnouncement pauses site 0, and waits until site 1 has announced a round that site 0 has not.
func (c natCluster) pauseAndAwaitAnnouncement(array string) (round uint64) {
	c.signalSite(siteJob(array, 0), syscall.SIGSTOP)
	hub := c.Agents[len(c.Agents)-1]
	c.awaitRun(array, "the announcement of site 1", func(run *pb.SiteRun) bool {
		own := rounds.FindSite(run, 1).GetContribution()
		if !rounds.IsComplete(own) || rounds.IsComplete(rounds.FindSite(run, 0).GetContribution()) {
			return false
		}
		round = own.Round
		for version := range rounds.ContributionSpan(run, own).Versions() {
			refs, _ := filepath.Glob(fmt.Sprintf("%s/checkpoints/refs/*.e%d.*", hub.DataDir, version))
			if len(refs) == 0 {
				return false
			}
		}
		return true
	})
	return round
}

func TestStoredBytesAndStateStayBounded(t *testing.T) {
	c := startNATCluster(t)
	array := c.submitSites("", "known.py", "pause", "201")
	measure := func(round uint64) (stored, state int64) {
		run := c.awaitRun(array, fmt.Sprint("the snapshot of round ", round), func(run *pb.SiteRun) bool {
			return rounds.NewestSnapshot(run).GetRound() == round
		})
		needed := run.Snapshots[0].SizeBytes + run.Snapshots[1].SizeBytes
		for _, r := range run.Rounds {
			for _, u := range r.Contributions {
				needed += u.SizeBytes
			}
		}
		c.Must(wait.Poll(c.Ctx, func() error {
			if stored = c.storedBytes(); stored < needed || stored > 2*needed {
				return fmt.Errorf("the nodes store %d bytes, but two copies of the rounds have %d", stored, 2*needed)
			}
			return nil
		}))
		backup := filepath.Join(t.TempDir(), "backup")
		c.MustRun("backup", backup)
		info, err := os.Stat(backup)
		c.Must(err)
		t.Logf("round %d: the nodes store %d bytes for %d rounds; the record has %d bytes, and a backup of the state has %d",
			round, stored, len(run.Rounds), proto.Size(run), info.Size())
		c.Must(os.WriteFile(filepath.Join(c.dir, fmt.Sprint("known.py.", round)), nil, 0o644))
		return stored, info.Size()
	}
	stored40, state40 := measure(40)
	stored200, state200 := measure(200)
	// The state has the same records, but a number above 127 needs a second byte.
	if stored200 > stored40 || float64(state200) > 1.03*float64(state40) {
		t.Error("the stored bytes or the state have grown")
	}
	c.finishSites(array)
	c.MustRun("rm", array)
	c.Must(wait.Poll(c.Ctx, func() error {
		if stored := c.storedBytes(); stored > 0 {
			return fmt.Errorf("the nodes store %d bytes of a deleted job", stored)
		}
		return nil
	}))
}

func TestManualExampleTrainsInBothSites(t *testing.T) {
	c := startNATCluster(t)
	page, err := manual.Read("docs/jobs/sites.md")
	c.Must(err)
	project := t.TempDir()
	withoutGPUs := strings.NewReplacer("[python,", "["+c.python+",", "{gpus: 1}", "{memory: 2Gi}\nwhere: zone != hub")
	for _, b := range page.Blocks {
		if name := b.Attributes["file"]; name != "" {
			c.Must(os.WriteFile(filepath.Join(project, name), []byte(withoutGPUs.Replace(b.Text)), 0o644))
		}
	}
	run := c.Command(c.Ctx, "run", "--follow", "sites.yaml")
	run.Dir = project
	out, err := run.CombinedOutput()
	for site := range 2 {
		if want := fmt.Sprintf("site %d finished round 10 with the error 0.0", site); err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("the example returned %v, and its output lacks %q:\n%s", err, want, out)
		}
	}
}
