//go:build !race

package simulation

import (
	"slices"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// A seed has three phases. Users work during the first two, and faults occur only in the first. A new
// leader runs every loop, so only the calm second phase can reveal a missing wake-up.
const (
	faultsUntil     = 6 * time.Minute
	usersUntil      = 10 * time.Minute
	recoveryTimeout = 25 * time.Minute // without any progress; shorter than the deadline of a rollout
	restDuration    = 90 * time.Second
)

// unsimulatedCommands lists the Raft commands that no seed has to apply, each with the reason.
var unsimulatedCommands = map[string]string{
	"init_cluster":           "precedes the simulation",
	"raise_version":          "all servers have one version; see make e2e-upgrade",
	"create_token":           "permanent nodes join without a token",
	"lose_checkpoint":        "the simulation in agent/content damages copies",
	"change_adapter_names":   "comes from gateways; see the simulation in server/serving",
	"charge_tokens":          "comes from gateways; see the simulation in server/serving",
	"charge_gpu_meters":      "the simulated nodes measure no GPU utilization",
	"report_idle_gpus":       "the simulated nodes measure no GPU utilization",
	"remark":                 "only records an event",
	"change_notify_settings": "only the real sender reads the settings",
}

func TestControlPlaneKeepsItsPromises(t *testing.T) {
	covered := coverage{commands: map[string]bool{}, files: map[string]bool{}}
	totals := Suite{Name: "system", FixedSeeds: 48, Run: func(w *World) { runCluster(w, covered) }}.RunSeeds(t)
	if totals == nil {
		return
	}
	kinds := []string{"restored", "continued", "resumed-run", "array-read", "delivered", "weights.accepted", "checkpoint.from_store", "checkpoint.not_evaluated", "service.revised",
		"deleted-in-old-zone", "bad-gpu", "pool.removed", "released", "retired", "maintained", "handed-over", "replica-moved", "held-for-prolog", "billed-lost-task",
		"stop-replica", "shell-restored", "volume-reused", "volume-fallback", "volume-confirmed", "volume-returned", "volume-full",
		"image-imported", "volume-saved", "volume-repaired", "volume-torn", "damage-volume",
		"move-to-site", "round-closed", "rounds-dropped", "rounds-continued", "rounds-deleted", "site-read-snapshot", "damage-part",
		"LEFT_OUT_REASON_LATE", "LEFT_OUT_REASON_NOT_FINITE", "LEFT_OUT_REASON_OTHER_WEIGHTS", "site-missed-6-rounds"}
	for _, fault := range faultKinds {
		kinds = append(kinds, fault.name)
	}
	for _, kind := range kinds {
		if totals[kind] == 0 {
			t.Errorf("no seed produced an event of kind %s", kind)
		}
	}
	checkEveryFieldIsSet(t, covered.files)
	commands := commandOneof.Fields()
	for i := range commands.Len() {
		name := string(commands.Get(i).Name())
		if !covered.commands[name] && unsimulatedCommands[name] == "" {
			t.Errorf("no seed applied the command %s; simulate it, or add it to unsimulatedCommands with a reason", name)
		}
	}
}

// coverage is what the seeds have exercised.
type coverage struct {
	commands map[string]bool // names of the accepted commands
	files    map[string]bool // texts of the job and queue files
}

// cluster is the state of one seed.
type cluster struct {
	*World
	*Servers
	coverage coverage
	schedule *Schedule
	nodes    []*node
	loops    *leaderLoops // nil without a leader
	users    *users
	promises *promises
	volumes  *volumePromises
	sites    *sitePromises
	faults   faultState
	cloud    *cloud
	operator operator
	bill     bill
	imports  []imageImport

	usesTrees  bool
	countsLogs bool               // false for agents that predate Node.local_data
	gpus       int                // of the permanent nodes
	labels     map[string]content // by digest
	archive    map[string]*pb.Job
}

func runCluster(w *World, covered coverage) {
	c := &cluster{World: w, coverage: covered, usesTrees: !w.OneIn(4), labels: map[string]content{}, archive: map[string]*pb.Job{}}
	c.countsLogs = !w.OneIn(5)
	c.cloud = &cloud{c: c, hosts: map[string]*cloudHost{}}
	c.operator.drains = map[string]*plannedDrain{}
	c.bill = newBill()
	c.promises = newPromises(c)
	c.volumes = newVolumePromises(c)
	c.sites = newSitePromises(c)
	attemptKey := func(job string, _ uint64) []byte { return slices.Repeat(content{producer: job}.digest(), 2) }
	config := controller.Config{LeaderID: "s-1", JobRetention: Pick(w, 30*time.Second, time.Hour), AttemptKey: attemptKey, ProofKey: []byte("key")}
	config.AwaitsPoolHosts = func(jobID string) bool { return c.loops != nil && c.loops.pools.AwaitsHosts(jobID) }
	c.Servers = NewServers(w, ServerOptions{Controller: config, FaultsUntil: faultsUntil, AfterEntry: c.promises.checkEntry,
		Batches: !w.OneIn(8), HasOldAgents: w.OneIn(6), VerifyEvery: 200, ImportImage: c.startImport})
	c.Machine.SetArchiver(func(_ uint64, jobs []state.ArchivedJob) error {
		for _, archived := range jobs {
			c.archive[archived.Job.Id] = archived.Job
		}
		return nil
	})
	c.loops = startLeaderLoops(c)
	defer func() { c.loops.stop() }()
	for range 3 + w.Rand.IntN(2) {
		c.gpus += len(c.addNode("").Inventory().Devices)
	}
	c.users = newUsers(c)
	c.cloud.start()
	c.schedule = NewSchedule(w, slices.Concat(c.users.eventKinds(), c.users.volumeEventKinds(), c.operatorEventKinds(),
		c.faultEventKinds(), c.siteEventKinds()))
	for c.Now() < faultsUntil {
		c.users.work()
		c.faults.active.HealDue(w)
		c.takeBackups()
		c.tick()
	}
	c.faults.active.HealAll(w)
	for c.Now() < usersUntil || c.State().Cluster().Paused {
		c.users.work()
		c.tick()
	}
	c.users.stopEndlessJobs()
	c.removeLabLimits()
	c.setServingQuota("any")
	c.runUntilRest()
	c.promises.checkRest()
	c.volumes.checkRest()
	c.sites.checkRest()
	c.cloud.checkRest()
	c.checkNewLeaderHasNothingToDo()
	if c.Seed%8 == 1 {
		c.checkReplacementPassesWaitingGang()
	}
	if c.Seed%8 == 0 {
		c.checkRejectedEvaluationKeepsCheckpoint()
	}
	c.checkVolumesStayOnTheirNodes()
	if c.Seed%4 == 2 {
		c.checkGangsBehindNAT()
	}
	if c.Seed%8 == 3 {
		c.checkLoneSiteRepeatsLostRounds()
	}
	if c.Seed%8 == 5 {
		c.checkSlowSiteStopsDelayingOthers()
	}
	if c.Seed%8 == 7 {
		c.checkOnlyTrustedQueueRunsWithoutIsolation()
	}
}

func (c *cluster) tick() {
	c.AdvanceClock()
	c.schedule.RunDue()
	c.Tick()
	c.loops.serveCalls()
	c.cloud.tick()
	c.continueImports()
	for _, n := range c.nodes {
		n.tick()
	}
	if c.Now()%time.Second == 0 {
		c.administer()
		c.operate()
		c.sites.recordNodes()
	}
	if c.Now()%(10*time.Second) == 0 {
		c.promises.checkPeriodically()
	} else if c.promises.belowQuotaSince > 0 && !c.ownerCanReclaim() {
		c.promises.belowQuotaSince = 0 // an elastic job may have its only turn in a short gap
	}
}

// runUntilRest runs until only ready services remain, and nothing has changed for restDuration.
func (c *cluster) runUntilRest() {
	for c.promises.findUnfinishedWork() != "" || c.Now() < c.promises.changedAt+restDuration {
		if c.Now() > max(usersUntil, c.promises.progressedAt)+recoveryTimeout {
			c.Failf("the cluster makes no progress: %s; the last command was %s\n%s", c.promises.findUnfinishedWork(), c.promises.lastChange, c.DescribeJobs())
		}
		for range 20 {
			c.tick()
		}
	}
}

// checkNewLeaderHasNothingToDo forces every loop to run. Work that a new leader finds at rest is work for
// which the previous leader was not woken.
func (c *cluster) checkNewLeaderHasNothingToDo() {
	c.Logf("rest")
	start := c.Now()
	c.loseLeader()
	c.electLeader()
	for _, n := range c.nodes {
		if n.agent != nil {
			n.agent.connect()
		}
	}
	for c.Now() < start+20*time.Second {
		c.tick()
	}
	if c.promises.changedAt > start && c.promises.disturbedAt < start {
		c.Failf("a new leader proposed %s at rest", c.promises.lastChange)
	}
}

func (c *cluster) loseLeader() {
	c.loops.stop()
	c.loops = nil
	c.LoseLeader()
}

func (c *cluster) electLeader() {
	c.ElectLeader()
	c.loops = startLeaderLoops(c)
}
