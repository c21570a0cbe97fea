package upgrade

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/test/rig"
)

const (
	// upgradeEnv says that the released programs may be built; make e2e-upgrade sets it.
	upgradeEnv    = "LLMOS_TEST_UPGRADE"
	rollingWithin = 12 * time.Minute
	trainSteps    = 1500
)

// rolling is a cluster on its way from the released program to this one.
type rolling struct {
	t        *testing.T
	ctx      context.Context
	c        *rig.Cluster
	base     release
	old, now string // the programs
	upgraded map[*rig.Process]bool
	load     *load
}

// TestRollingUpgrade replaces servers and agents of a released cluster one by one, in random order and
// with leaders killed, while gangs train, a service answers, and jobs come and go.
func TestRollingUpgrade(t *testing.T) {
	if os.Getenv(upgradeEnv) == "" {
		t.Skip("make e2e-upgrade runs this: it builds the released program first")
	}
	ctx, cancel := context.WithTimeout(context.Background(), rollingWithin)
	defer cancel()
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	base := baseRelease(t)
	t.Logf("upgrading from %s, state version %d", base.commit, base.stateVersion)
	old := base.build(ctx, t)
	// Without snapshots the whole log is there in the end, to be replayed by both programs.
	c, err := rig.Start(ctx, rig.Config{Bin: old, Dir: t.TempDir(), Servers: 3, Agents: 3, Devices: "4xH100-80GB", Timing: "fast",
		CopyBinaries: true, NoSharedDir: true, ExtraServerArgs: []string{"--snapshot-threshold", "1000000"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	r := &rolling{t: t, ctx: ctx, c: c, base: base, old: filepath.Join(old, "llmos"), now: filepath.Join(bin, "llmos"), upgraded: map[*rig.Process]bool{}}
	c.Bin = bin // people's own program first
	r.load = startLoad(r)
	r.replaceAll()
	r.finish()
	r.load.end()
	if base.needsRaise() {
		r.refuseOldProgram()
	} else {
		r.rollBack()
	}
	r.compareHashes(filepath.Join(old, "replay"))
	r.refuseNewerFolder()
}

// replaceAll upgrades every process. After each step it uses a feature of state version 6. If the upgrade raises the
// state version, the cluster must reject llmos upgrade finish until all servers are upgraded.
func (r *rolling) replaceAll() {
	steps := append(append([]*rig.Process{}, r.c.Servers...), r.c.Agents...)
	rand.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	back := r.c.Servers[rand.IntN(len(r.c.Servers))]
	left := len(r.c.Servers)
	for _, p := range steps {
		r.replace(p, r.now)
		if p == back {
			r.t.Logf("%s goes back to the released program and forth again", p.Name)
			r.replace(p, r.old)
			r.replace(p, r.now)
		}
		if p.Kind == "server" {
			left--
			r.killLeader()
		}
		must(r.t, r.c, "key", "create", "--quiet", "--name", fmt.Sprintf("after-%s", p.Name))
		r.sweep(p.Name)
		if left > 0 && r.base.needsRaise() {
			r.refusedFinish("upgrade") // every server, or the one that an upgraded leader names
		}
		r.atVersion(r.base.stateVersion)
	}
}

// replace gives a process another program and starts it anew, sometimes after a SIGKILL.
func (r *rolling) replace(p *rig.Process, program string) {
	r.t.Helper()
	if err := p.ReplaceBinary(program); err != nil {
		r.t.Fatal(err)
	}
	r.upgraded[p] = program == r.now
	how := "stopped"
	if rand.IntN(2) == 0 {
		how = "killed"
		p.Kill()
	} else {
		p.Stop(patience)
	}
	r.t.Logf("%s %s and started as %s", p.Name, how, filepath.Base(filepath.Dir(program)))
	r.start(p)
}

func (r *rolling) start(p *rig.Process) {
	r.t.Helper()
	if err := p.Start(); err != nil {
		r.t.Fatal(err)
	}
	if err := r.ready(); err != nil {
		r.t.Fatalf("after %s: %v", p.Name, err)
	}
}

func (r *rolling) killLeader() {
	r.t.Helper()
	leader, err := r.c.Leader(r.ctx)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Logf("%s leads and is killed", leader.Name)
	leader.Kill()
	r.start(leader)
}

// refusedFinish holds llmos upgrade finish to a refusal with a way out, and the state to its version.
func (r *rolling) refusedFinish(says string) {
	r.t.Helper()
	out, err := r.c.Run(r.ctx, "upgrade", "finish", "--timeout", "30s")
	// A leader of the old release knows no newer version, so it has nothing to finish.
	oldLeader := err == nil && strings.Contains(out, fmt.Sprintf("state version %d, the newest that the servers know", r.base.stateVersion))
	if !oldLeader && (err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(err.Error(), "hint: ")) {
		r.t.Errorf("llmos upgrade finish: %s%v, want %q and a hint", out, err, says)
	}
	r.atVersion(r.base.stateVersion)
}

// sweep submits an array whose copies name their results by their index, which state version 6 brought. Before the
// raise a leader of the new program says so; one of the old program does not see the field.
func (r *rolling) sweep(name string) {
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
		return // whoever answered, the other checks hold
	}
	refused := before.StateVersion == 5 // an old program does not tell a version
	if said := err != nil && strings.Contains(err.Error(), "by_copy needs state version 6, and this cluster has version 5"); said != refused || err != nil && !said {
		r.t.Errorf("with state version %d told by the leader: %v", before.StateVersion, err)
	}
}

func (r *rolling) atVersion(want uint32) {
	r.t.Helper()
	status, err := r.c.Status(r.ctx)
	if err != nil {
		r.t.Fatal(err)
	}
	if got := max(status.StateVersion, firstRelease.stateVersion); got != want { // the first release reports no version
		r.t.Errorf("the state has version %d, want %d", got, want)
	}
}

// finish runs llmos upgrade finish, which must also succeed if there is no state version to raise. A raise must be
// rejected while a server is unreachable.
func (r *rolling) finish() {
	r.t.Helper()
	away := r.c.Servers[rand.IntN(len(r.c.Servers))]
	away.Stop(patience)
	if r.base.needsRaise() {
		untilSays(r.t, r.c, "does not answer", "upgrade")
		r.refusedFinish("does not answer")
	}
	r.start(away)
	if r.base.needsRaise() {
		untilSays(r.t, r.c, "every server is ready for", "upgrade")
		must(r.t, r.c, "upgrade", "hold")
		untilSays(r.t, r.c, "held", "upgrade")
	}
	must(r.t, r.c, "upgrade", "finish")
	r.atVersion(fsm.StateVersion)
	r.sweep("raised")
	must(r.t, r.c, "wait", "sweep-raised")
	untilSays(r.t, r.c, "found-raised-1", "data", "ls")
	must(r.t, r.c, "upgrade", "hold", "--release")
	r.killLeader()
}

// rollBack runs the release on a data directory that this tree has written, and then upgrades the server again. That
// must work as long as both have the same state version.
func (r *rolling) rollBack() {
	p := r.c.Servers[0]
	r.replace(p, r.old)
	r.replace(p, r.now)
}

// refuseOldProgram starts the released program on a folder that has the new version by now: it says so and
// changes nothing, and the new program goes on there.
func (r *rolling) refuseOldProgram() {
	p := r.c.Servers[0]
	p.Stop(patience)
	if err := p.ReplaceBinary(r.old); err != nil {
		r.t.Fatal(err)
	}
	if r.base == firstRelease {
		r.refused(p, "belongs to a newer version of llmos, so upgrade this program", 6, "lock")
	} else {
		r.refused(p, fmt.Sprintf("has version %d, and this llmos knows up to %d; nothing was changed", fsm.StateVersion, r.base.stateVersion), 78, "")
	}
	r.replace(p, r.now)
}

// refuseNewerFolder is what this program will do on a folder of a later one.
func (r *rolling) refuseNewerFolder() {
	p := r.c.Servers[0]
	identity := filepath.Join(p.DataDir, "identity.json")
	text, err := os.ReadFile(identity)
	if err != nil {
		r.t.Fatal(err)
	}
	later := strings.Replace(string(text), fmt.Sprintf(`"state_version": %d`, fsm.StateVersion), `"state_version": 99`, 1)
	if err := os.WriteFile(identity, []byte(later), 0o600); err != nil || later == string(text) {
		r.t.Fatalf("%s: %v", text, err)
	}
	r.refused(p, fmt.Sprintf("has version 99, and this llmos knows up to %d; nothing was changed", fsm.StateVersion), 78, "")
}

// refused starts a process that has to end by itself with a sentence, leaving its folder as it was but for one file.
func (r *rolling) refused(p *rig.Process, says string, code int, but string) {
	r.t.Helper()
	before := contentOf(r.t, p.DataDir, but)
	if err := p.Start(); err != nil {
		r.t.Fatal(err)
	}
	got, ended := p.WaitExit(patience)
	log, err := os.ReadFile(p.LogFile)
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	last := strings.Join(lines[max(0, len(lines)-2):], "\n")
	if err != nil || !ended || got != code || !strings.Contains(last, says) {
		r.t.Errorf("%s ended: %t, with code %d, want %d and %q; it said: %s", p.Name, ended, got, code, says, last)
	}
	if contentOf(r.t, p.DataDir, but) != before {
		r.t.Errorf("%s has changed its folder", p.Name)
	}
}
