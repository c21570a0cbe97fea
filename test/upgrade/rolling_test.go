package upgrade

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/releases"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	// upgradeEnv is the environment variable that enables the tests that build released binaries.
	// make e2e-upgrade sets it.
	upgradeEnv     = "LLMOS_TEST_UPGRADE"
	upgradeTimeout = 12 * time.Minute
	trainSteps     = 1500
)

// rollingUpgrade is a cluster that is being upgraded from a released binary to the current one.
type rollingUpgrade struct {
	t            *testing.T
	ctx          context.Context
	c            *fixture.Cluster
	base         release
	old, current string // paths of the released and the current binary
	upgraded     map[*rig.Process]bool
	load         *load
}

// TestRollingUpgradeKeepsWorkloadsRunning upgrades the servers and agents of a released cluster one
// by one in random order, and kills leaders along the way. Training jobs, a service, short jobs and
// a task with a volume run throughout.
func TestRollingUpgradeKeepsWorkloadsRunning(t *testing.T) {
	old, bin := binariesOfBase(t, isPreviousRelease)
	base := baseRelease(t)
	t.Logf("upgrading from %s, state version %d", base.Commit, base.StateVersion)
	// Keep the whole Raft log, so that the released and the current binary can both replay the
	// complete log at the end.
	c := fixture.StartWithTimeout(t, rig.Config{Bin: old, Servers: 3, Agents: 3, Devices: "4xH100-80GB", Timing: "fast",
		CopyBinaries: true, NoSharedDir: true, ExtraServerArgs: []string{"--snapshot-threshold", "1000000"}}, upgradeTimeout)
	r := &rollingUpgrade{t: t, ctx: c.Ctx, c: c, base: base, old: filepath.Join(old, "llmos"), current: filepath.Join(bin, "llmos"), upgraded: map[*rig.Process]bool{}}
	c.Bin = bin // upgrade the CLI first
	// The new CLI knows a newer field for this setting, which must stay out of the released leader's log.
	c.MustRun("config", "set", "security.multi_team=off", "scheduler.backfill=conservative")
	r.load = startLoad(r)
	finishVolumeWriter := r.startVolumeWriter()
	r.upgradeAllProcesses()
	r.finishUpgrade()
	finishVolumeWriter()
	r.load.finishAndCheckNoJobRestarted()
	if needsStateVersionRaise(base) {
		r.checkOldBinaryExits()
	} else {
		r.rollBack()
	}
	r.checkReplayedStateHashesMatch(filepath.Join(old, "replay"))
	r.checkNewerDataDirRejected()
}

// upgradeAllProcesses upgrades every process. After each step it uses a feature of state version 6. If the
// upgrade raises the state version, the cluster must reject llmos upgrade finish until all servers
// are upgraded.
func (r *rollingUpgrade) upgradeAllProcesses() {
	steps := append(append([]*rig.Process{}, r.c.Servers...), r.c.Agents[1:]...)
	rand.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	// One agent comes first, so that a released leader puts the agent's new fields into the log.
	steps = append([]*rig.Process{r.c.Agents[0]}, steps...)
	back := r.c.Servers[rand.IntN(len(r.c.Servers))]
	left := len(r.c.Servers)
	for _, p := range steps {
		r.restartWithBinary(p, r.current)
		if p == back {
			r.t.Logf("%s is downgraded to the release and upgraded again", p.Name)
			r.restartWithBinary(p, r.old)
			r.restartWithBinary(p, r.current)
		}
		if p.Kind == "server" {
			left--
			r.killLeader()
		}
		r.createKey("after-" + p.Name)
		r.submitArrayJob(p.Name)
		if left > 0 && needsStateVersionRaise(r.base) {
			r.checkUpgradeFinishIsRejected("upgrade") // the error names every server, or just one if the leader is upgraded
		}
		r.checkStateVersion(r.base.StateVersion)
	}
}

// createKey creates an API key. An election can leave the outcome of the request unknown, and the CLI
// does not repeat such a request. createKey then tries another name.
func (r *rollingUpgrade) createKey(prefix string) {
	r.t.Helper()
	const exitUnavailable = 5
	var err error
	for attempt := range 3 {
		_, err = r.c.Run(r.ctx, "key", "create", "--quiet", "--name", fmt.Sprintf("%s-%d", prefix, attempt))
		exit, failed := errors.AsType[*exec.ExitError](err)
		if !failed || exit.ExitCode() != exitUnavailable {
			break
		}
	}
	r.c.Must(err)
}

// restartWithBinary installs another binary for a process and restarts it, sometimes with SIGKILL.
func (r *rollingUpgrade) restartWithBinary(p *rig.Process, program string) {
	r.t.Helper()
	if err := p.ReplaceBinary(program); err != nil {
		r.t.Fatal(err)
	}
	r.upgraded[p] = program == r.current
	how := "stopped"
	if rand.IntN(2) == 0 {
		how = "killed"
		p.Kill()
	} else {
		p.Stop(wait.Timeout)
	}
	r.t.Logf("%s %s and started as %s", p.Name, how, filepath.Base(filepath.Dir(program)))
	r.start(p)
}

func (r *rollingUpgrade) start(p *rig.Process) {
	r.t.Helper()
	if err := p.Start(); err != nil {
		r.t.Fatal(err)
	}
	if err := r.waitForClusterReady(); err != nil {
		r.t.Fatalf("the cluster is not ready after the restart of %s: %v", p.Name, err)
	}
}

func (r *rollingUpgrade) killLeader() {
	r.t.Helper()
	leader, err := r.c.Leader(r.ctx)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("killing the leader %s", leader.Name)
	leader.Kill()
	r.start(leader)
}

// checkUpgradeFinishIsRejected checks that llmos upgrade finish is rejected with a hint, and that the state
// version is unchanged.
func (r *rollingUpgrade) checkUpgradeFinishIsRejected(want string) {
	r.t.Helper()
	before, err := r.c.Status(r.ctx)
	r.c.Must(err)
	out, err := r.c.Run(r.ctx, "upgrade", "finish", "--timeout", "30s")
	// There is nothing to finish if the leader has not heard from an upgraded server.
	nothingToFinish := err == nil && strings.Contains(out, fmt.Sprintf("state version %d, the newest version", r.base.StateVersion))
	isUpgraded := func(s *pb.ServerStatus) bool { return s.StateVersionKnown > r.base.StateVersion }
	if nothingToFinish && slices.ContainsFunc(before.Servers, isUpgraded) {
		after, err := r.c.Status(r.ctx)
		r.c.Must(err)
		nothingToFinish = after.LeaderId != before.LeaderId
	}
	if !nothingToFinish && (err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "hint: ")) {
		r.t.Errorf("llmos upgrade finish: %s%v, want %q and a hint", out, err, want)
	}
	r.checkStateVersion(r.base.StateVersion)
}

// submitArrayJob submits an array job with per-index outputs, a feature of state version 6. Before
// the version is raised, an upgraded leader rejects the job, and an old leader ignores the field.
func (r *rollingUpgrade) submitArrayJob(name string) {
	r.t.Helper()
	file := filepath.Join(r.t.TempDir(), "sweep.yaml")
	text := fmt.Sprintf("name: sweep-%s\narray: 2\ncommand: [sh, -c, 'mkdir out && echo $LLMOS_ARRAY_INDEX > out/index']\n"+
		"outputs: [{path: out, artifact: found-%s, copies: each}]\n", strings.ToLower(name), strings.ToLower(name))
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		r.t.Fatal(err)
	}
	before, err := r.c.Status(r.ctx)
	if err != nil {
		r.t.Fatal(err)
	}
	_, err = r.c.Run(r.ctx, "run", file)
	after, statusErr := r.c.Status(r.ctx)
	if statusErr != nil || before.LeaderId != after.LeaderId {
		return // the leader changed, so the expected result is unknown
	}
	refused := before.StateVersion == 5 // an old server reports no state version
	if rejected := err != nil && strings.Contains(err.Error(), "by_copy requires state version 6, but this cluster is at state version 5"); rejected != refused || err != nil && !rejected {
		r.t.Errorf("llmos run of an array job at state version %d returned %v, want a rejection only at state version 5", before.StateVersion, err)
	}
}

func (r *rollingUpgrade) checkStateVersion(want uint32) {
	r.t.Helper()
	checkStateVersion(r.t, r.c, want)
}

func checkStateVersion(t *testing.T, c *fixture.Cluster, want uint32) {
	t.Helper()
	status, err := c.Status(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	if got := max(status.StateVersion, releases.First().StateVersion); got != want { // the first release reports no version
		t.Errorf("the state has version %d, want %d", got, want)
	}
}

// finishUpgrade runs llmos upgrade finish, which must also succeed if there is no state version to raise.
// A raise must be rejected while a server is unreachable.
func (r *rollingUpgrade) finishUpgrade() {
	r.t.Helper()
	away := r.c.Servers[rand.IntN(len(r.c.Servers))]
	away.Stop(wait.Timeout)
	if needsStateVersionRaise(r.base) {
		r.c.WaitForStdout("is unreachable", "upgrade")
		r.checkUpgradeFinishIsRejected("is unreachable")
	}
	r.start(away)
	if needsStateVersionRaise(r.base) {
		r.c.WaitForStdout("all servers support version", "upgrade")
		r.c.MustRun("upgrade", "hold")
		r.c.WaitForStdout("the upgrade is on hold", "upgrade")
	}
	r.c.MustRun("upgrade", "finish")
	r.checkStateVersion(fsm.StateVersion)
	r.submitArrayJob("raised")
	r.c.MustRun("wait", "sweep-raised")
	r.c.WaitForStdout("found-raised-1", "data", "ls")
	r.c.MustRun("upgrade", "hold", "--release")
	r.killLeader()
}

// rollBack runs the release on a data directory that the current binary has written, and then
// upgrades the server again. That must work as long as both have the same state version.
func (r *rollingUpgrade) rollBack() {
	p := r.c.Servers[0]
	r.restartWithBinary(p, r.old)
	r.restartWithBinary(p, r.current)
}

// checkOldBinaryExits starts the released binary on a data directory with the new state version. It
// must exit with an error and change nothing. The current binary must then start normally.
func (r *rollingUpgrade) checkOldBinaryExits() {
	p := r.c.Servers[0]
	p.Stop(wait.Timeout)
	if err := p.ReplaceBinary(r.old); err != nil {
		r.t.Fatal(err)
	}
	switch r.base.StateVersion {
	case 5:
		r.checkStartFails(p, "belongs to a newer version of llmos, so upgrade this program", 6, "lock")
	case 6:
		r.checkStartFails(p, fmt.Sprintf("has version %d, and this llmos knows up to %d; nothing was changed", fsm.StateVersion, r.base.StateVersion), 78, "")
	default:
		r.checkStartFails(p, fmt.Sprintf("has state version %d, but this llmos binary supports only versions up to %d; nothing was changed", fsm.StateVersion, r.base.StateVersion), 78, "")
	}
	r.restartWithBinary(p, r.current)
}

// checkNewerDataDirRejected checks that the current binary rejects a data directory written by a
// future release.
func (r *rollingUpgrade) checkNewerDataDirRejected() {
	p := r.c.Servers[0]
	identity := filepath.Join(p.DataDir, "identity.json")
	text, err := os.ReadFile(identity)
	if err != nil {
		r.t.Fatal(err)
	}
	later := strings.Replace(string(text), fmt.Sprintf(`"state_version": %d`, fsm.StateVersion), `"state_version": 99`, 1)
	if err := os.WriteFile(identity, []byte(later), 0o600); err != nil || later == string(text) {
		r.t.Fatalf("cannot change the state version in identity.json %s (error: %v)", text, err)
	}
	r.checkStartFails(p, fmt.Sprintf("has state version 99, but this llmos binary supports only versions up to %d; nothing was changed", fsm.StateVersion), 78, "")
}

// checkStartFails starts a process that must exit with the given message and exit code. Its data
// directory must be unchanged, except for the file named except.
func (r *rollingUpgrade) checkStartFails(p *rig.Process, want string, code int, except string) {
	r.t.Helper()
	before := hashDir(r.t, p.DataDir, except)
	if err := p.Start(); err != nil {
		r.t.Fatal(err)
	}
	got, ended := p.WaitExit(wait.Timeout)
	log, err := os.ReadFile(p.LogFile)
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	last := strings.Join(lines[max(0, len(lines)-2):], "\n")
	if err != nil || !ended || got != code || !strings.Contains(last, want) {
		r.t.Errorf("%s exited: %t, with code %d, want code %d and %q; end of its log: %s", p.Name, ended, got, code, want, last)
	}
	if hashDir(r.t, p.DataDir, except) != before {
		r.t.Errorf("%s changed its data directory during a rejected start, want no change", p.Name)
	}
}
