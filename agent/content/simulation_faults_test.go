//go:build !race

package content_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	sim "llmos/test/faults/simulation"
	"llmos/transport/dirtree"
)

// faultKind is one kind of fault. inject returns a function that heals the fault, or nil.
type faultKind struct {
	name   string
	inject func(w *simulation, n *simNode) (heal func())
}

var faultKinds = []faultKind{
	{"fail-task", (*simulation).failTask},
	{"restart-agent", func(_ *simulation, n *simNode) func() { n.stopAgent(); return n.startAgent }},
	{"reboot-host", (*simulation).rebootHost},
	{"destroy-host", (*simulation).destroyHost},
	{"partition-node", (*simulation).partitionNode},
	{"cut-links", (*simulation).cutNetworkLinks},
	{"slow-links", func(w *simulation, _ *simNode) func() { w.faults.slowLinks++; return func() { w.faults.slowLinks-- } }},
	{"fill-disk", func(_ *simulation, n *simNode) func() { n.fullDisk++; return func() { n.fullDisk-- } }},
	{"lose-leader", (*simulation).loseLeader},
	{"flip-bit", (*simulation).corruptStoredContent},
	{"drain-node", (*simulation).drainNode},
	{"restore-backup", (*simulation).restoreBackup},
}

func faultNames() (names []string) {
	for _, kind := range faultKinds {
		names = append(names, kind.name)
	}
	return names
}

type faultState struct {
	kinds           []faultKind
	interval        time.Duration
	active          sim.ActiveFaults
	cutNetworkLinks map[string]int
	slowLinks       int
	drains          map[string]int
	backups         []*state.State
	connectedAt     time.Duration // the last time at which a running agent had no session
}

// chooseFaults enables a random subset of the faults, so that no kind always hides another.
func (w *simulation) chooseFaults() {
	w.faults = faultState{interval: pickRandom(w, 5*time.Second, 15*time.Second, 40*time.Second), cutNetworkLinks: map[string]int{}, drains: map[string]int{}}
	w.faults.kinds = slices.DeleteFunc(slices.Clone(faultKinds), func(kind faultKind) bool { return kind.name != "fail-task" && w.OneIn(3) })
	if w.OneIn(3) { // this fault never heals
		pickRandom(w, w.nodes...).fullDisk++
	}
}

func (w *simulation) injectFaults() {
	f := &w.faults
	f.active.HealDue(w.World)
	if w.HappensAboutEvery(time.Minute) {
		f.backups = append(f.backups, w.servers.State())
	}
	w.runAdminActions()
	// Faults come in bursts, such as a host and the leader together.
	for burst := w.HappensAboutEvery(f.interval); burst; burst = w.OneIn(3) {
		kind, n := pickRandom(w, f.kinds...), pickRandom(w, w.nodes...)
		if n.destroyed {
			continue
		}
		w.Logf("%s %s", kind.name, n.id)
		f.active.Add(w.World, kind.name+" "+n.id, kind.inject(w, n))
	}
}

func (w *simulation) failTask(n *simNode) (heal func()) {
	if running := slices.DeleteFunc(n.sortedTasks(), func(t *simTask) bool { return t.Phase != reconcile.Running }); len(running) > 0 {
		pickRandom(w, running...).endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 1})
	}
	return nil
}

// rebootHost ends the node's tasks and erases its memory.
func (w *simulation) rebootHost(n *simNode) (heal func()) {
	n.stopAgent()
	for _, t := range n.sortedTasks() {
		if t.Phase != reconcile.Ended {
			t.endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_LOST})
		}
	}
	tmpfs := filepath.Join(n.dir, "tmpfs")
	w.oracle.runDestructiveFault(func() { w.FailOnError(errors.Join(os.RemoveAll(tmpfs), os.Mkdir(tmpfs, 0o755))) })
	return n.startAgent
}

// destroyHost erases the node's disk. An empty node replaces the node later.
func (w *simulation) destroyHost(n *simNode) (heal func()) {
	w.rebootHost(n)
	n.destroyed = true
	clear(n.tasks)
	w.oracle.runDestructiveFault(func() { w.FailOnError(os.RemoveAll(n.dir)) })
	return w.addNode
}

func (w *simulation) partitionNode(n *simNode) (heal func()) {
	n.cutOff++
	n.w.servers.Disconnect(n.id)
	return func() { n.cutOff-- }
}

// cutNetworkLinks separates a node from some other nodes, but not from the servers.
func (w *simulation) cutNetworkLinks(n *simNode) (heal func()) {
	var links []string
	for _, other := range w.nodes {
		if !w.OneIn(4) {
			links = append(links, linkName(n, other))
			w.faults.cutNetworkLinks[linkName(n, other)]++
		}
	}
	return func() {
		for _, link := range links {
			w.faults.cutNetworkLinks[link]--
		}
	}
}

func (w *simulation) loseLeader(*simNode) (heal func()) {
	if w.servers.Leader == nil {
		return nil
	}
	if w.servers.LoseLeader(); w.OneIn(4) {
		return w.servers.ElectLeader
	}
	w.servers.ElectLeader()
	return nil
}

func (w *simulation) corruptStoredContent(n *simNode) (heal func()) {
	files := n.dataFilePaths("*")
	if len(files) == 0 {
		return nil
	}
	// The names of the memory directories are random, so sort by digest.
	slices.SortStableFunc(files, func(a, b string) int {
		return slices.Compare([]byte(filepath.Base(filepath.Dir(a))), []byte(filepath.Base(filepath.Dir(b))))
	})
	file := pickRandom(w, files...)
	info, err := os.Stat(file)
	w.FailOnError(err)
	data, err := os.ReadFile(file)
	w.FailOnError(err)
	w.Logf("damage %s %q", n.id, data)
	data[0] |= damagedBit
	// The task directories can contain hard links to the file. The new inode leaves those intact.
	w.oracle.runDestructiveFault(func() {
		w.FailOnError(errors.Join(os.Remove(file), os.WriteFile(file, data, info.Mode()), os.Chtimes(file, time.Time{}, info.ModTime())))
	})
	return nil
}

// damagedBit is not set in the first byte of intact content, which is ASCII text.
const damagedBit = 0x80

// dataFilePaths returns the node's data files of the content whose digest matches the pattern.
func (n *simNode) dataFilePaths(pattern string) []string {
	onDisk, _ := filepath.Glob(filepath.Join(n.dir, "store", "objects", pattern, "0"))
	inMemory, _ := filepath.Glob(filepath.Join(n.dir, "store", "memory", "*", "store", "objects", pattern, "0"))
	return append(onDisk, inMemory...)
}

func (w *simulation) drainNode(n *simNode) (heal func()) {
	w.faults.drains[n.id]++
	return func() { w.faults.drains[n.id]-- }
}

func (w *simulation) restoreBackup(*simNode) (heal func()) {
	backups := w.faults.backups
	if len(backups) == 0 || w.servers.Leader == nil || w.OneIn(2) {
		return nil
	}
	backup := backups[len(backups)-1-w.Rand.IntN(min(len(backups), 3))]
	w.Logf("restored from %.2f", time.UnixMilli(backup.TimeMS()).Sub(w.Start).Seconds())
	w.servers.RestoreBackup(backup)
	w.oracle.recordRestore()
	w.servers.ElectLeader()
	for _, n := range w.nodes {
		if n.simAgent != nil { // an agent restarts when it sees a new generation
			n.stopAgent()
			n.startAgent()
		}
	}
	return nil
}

// runAdminActions does the administrator's work: it drains nodes, removes destroyed nodes, and
// resumes a restored cluster once the nodes have reconnected.
func (w *simulation) runAdminActions() {
	st := w.servers.State()
	for _, n := range w.nodes {
		record := st.Node(n.id)
		switch drain := w.faults.drains[n.id] > 0; {
		case n.destroyed && record != nil && w.HappensAboutEvery(30*time.Second):
			w.servers.Commit(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: n.id}}})
		case n.destroyed:
		case !n.w.servers.IsConnected(n.id):
			w.faults.connectedAt = w.Now()
		case record != nil && drain != (record.Drain != nil):
			command := &pb.DrainNode{NodeId: n.id}
			if drain {
				command.Drain = &pb.Drain{StopAtMs: time.Now().UnixMilli()}
			}
			w.servers.Commit(&pb.Command{Op: &pb.Command_DrainNode{DrainNode: command}})
		}
	}
	if st.Cluster().Paused && w.Now()-w.faults.connectedAt > 10*time.Second {
		w.servers.Commit(&pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: &pb.ChangeCluster{Resume: true, StopStrays: true, User: "admin"}}})
	}
}

func (w *simulation) hasUnfinishedWork() bool {
	for range w.servers.State().UnfinishedJobs() {
		return true
	}
	return w.servers.State().Cluster().Paused || slices.ContainsFunc(w.nodes, func(n *simNode) bool {
		return len(n.tasks) > 0 || n.destroyed && w.servers.State().Node(n.id) != nil
	})
}

// generateLoad submits training jobs and short jobs, and pushes artifacts.
func (w *simulation) generateLoad() {
	role := &pb.RoleSpec{Name: "worker", Count: 1, Command: []string{"true"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30}}
	spec := &pb.JobSpec{Name: "short", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Retries: 1000, LostAfterMs: 10_000, Roles: []*pb.RoleSpec{role}}
	switch {
	case w.jobs == 0 || w.HappensAboutEvery(150*time.Second):
		spec.Name, role.Count, role.Resources.Gpus = "train", pickRandom[int32](w, 1, 2, 3), 1
		spec.Checkpoint = &pb.CheckpointSpec{Keep: pickRandom[int32](w, 1, 1, 3), Ranks: pickRandom(w, pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST, pb.CheckpointRanks_CHECKPOINT_RANKS_EACH)}
		if w.OneIn(2) {
			spec.Checkpoint.MemoryEveryMs, spec.CheckpointEveryMs = saveInterval.Milliseconds(), 40_000
		}
	case w.HappensAboutEvery(time.Minute):
		w.pushArtifact(pickRandom(w, w.nodes...))
		return
	case !w.HappensAboutEvery(30 * time.Second):
		return
	}
	w.jobs++
	spec.Name, spec.GenerateName = "", spec.Name
	result := w.servers.Commit(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: fmt.Sprint("request-", w.jobs), Spec: spec, User: "ada"}}})
	if result != nil {
		w.oracle.checkJobIDIsUnique(result)
	}
}

// pushArtifact uploads content to a node and publishes the content, as `llmos data push` does.
func (w *simulation) pushArtifact(n *simNode) {
	if !n.w.servers.IsConnected(n.id) || w.servers.State().Node(n.id) == nil {
		return
	}
	root := n.writeSourceDir(fmt.Sprint("artifact from ", w.Now()))
	defer root.Close()
	store := n.manager.Store
	m, err := dirtree.SavePath(n.ctx, store.Store, filepath.Join(root.Name(), sourceName), dirtree.SaveOptions{})
	w.FailOnError(err)
	d, name := m.Digest(), pickRandom(w, "model", "dataset")
	result := w.servers.Commit(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: n.id, User: "ada",
		Version: &pb.ArtifactVersion{Artifact: name, ManifestSha256: d[:], ContentName: m.Name(), SizeBytes: m.TotalSize(), Files: 1}}}})
	if result.GetFault() == nil {
		w.oracle.checkArtifactVersionIsImmutable(name, d)
	}
}
