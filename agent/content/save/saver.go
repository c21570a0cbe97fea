package save

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/content/taskdir"
	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
)

const (
	checkpointScanInterval = 2 * time.Second // time between scans of a task's checkpoint directory
	// Limit for storing the last checkpoint after the task ends; it may have a million files.
	finalSaveTimeout   = 30 * time.Minute
	finalAckTimeout    = 2 * time.Minute  // limit for the servers to acknowledge the last checkpoint
	diskFullRetryDelay = 30 * time.Second // delay before retrying after the disk was full
)

// Saver stores the checkpoints of one task: finished entries in the task's checkpoint
// directory, and paths that the task announces.
type Saver struct {
	manager      *content.Manager
	task         taskdir.Task
	ctx          context.Context
	cancel       context.CancelFunc
	taskID       string
	worldSize    int32
	proof        string         // see checkpoint.Ref.Proof
	baseKey      checkpoint.Key // key of the task's checkpoints, without the step
	perRank      bool           // every rank saves its own shard
	workDir      string         // the task's working directory
	homeDir      string         // the task's private directory; empty if it is workDir
	scanDir      string         // saver path of the checkpoint directory; empty disables scanning
	ownerUID     int
	startedAt    time.Time // older entries belong to an earlier task
	scanInterval time.Duration

	announcements chan []exec.CheckpointNotice
	ending        chan struct{}
	done          chan struct{}
	hasRoots      atomic.Bool // all roots are open
	readsWorkdir  atomic.Bool // checkpoints can be in a working directory that the job has named
	isAbandoned   atomic.Bool
	storedAll     atomic.Bool // see HasStoredAllSaves

	// The remaining fields belong to the saver's goroutine. They use saver paths, which are
	// relative to workDir, or start with homePathPrefix or memoryPathPrefix for the other roots.
	workRoot         *taskfs.Dir
	homeRoot         *taskfs.Dir // root for homeDir
	watcher          *checkpoint.RenameWatcher
	lastAnnouncement int64 // sequence number of the last announcement processed
	paths            map[string]*pathState
	announces        bool           // the task has announced a checkpoint
	recentlyStored   []string       // the last maxDeepScans paths that were stored
	resume           *pb.Checkpoint // the checkpoint that the task resumed from; may be nil
	newest           checkpoint.Ref // the stored checkpoint that the job would resume from
	hasStored        bool
	reportedDenial   bool // the user was told that the task may not use one of the roots

	tree   *treeRecorder      // nil if the task stores single entries
	shared *taskdir.SharedDir // nil unless the task may share a tree's directory

	memorySaveState

	hostPath func(name string) string // maps a path as the task sees it to a host path
}

// pathState is what a saver knows about one path.
type pathState struct {
	handled    checkpoint.Fingerprint // the entry is ignored while it has this fingerprint
	stored     checkpoint.Fingerprint // fingerprint of the last save that was stored; zero if none
	storedStep int64
	seenOpen   checkpoint.Fingerprint // the entry had this fingerprint while a file was open for writing
	renameUsed time.Time              // the rename that finished the last stored save
	// The latest announcement, until it is stored or rejected.
	announcement *exec.CheckpointNotice
	wasAnnounced bool   // the path was announced before, so later saves need an announcement too
	skipReason   string // skip reason last reported to the user
	retryAt      time.Time
}

func (s pathState) wasStored() bool { return s.stored != checkpoint.Fingerprint{} }

// state returns the state of a path, creating it if necessary.
func (sv *Saver) state(p string) *pathState {
	if sv.paths[p] == nil {
		sv.paths[p] = &pathState{}
	}
	return sv.paths[p]
}

// peekState returns a copy of the state of a path, and creates no state.
func (sv *Saver) peekState(p string) pathState {
	if state := sv.paths[p]; state != nil {
		return *state
	}
	return pathState{}
}

// WatchCheckpointDir starts watching a task's checkpoint directory before the task starts, so that
// the task's first rename is not missed. It does not create the directory, because a script may
// require that the directory is missing. It returns nil if there is nothing to watch yet.
func WatchCheckpointDir(mgr *content.Manager, a *pb.Assignment) *checkpoint.RenameWatcher {
	if a.GetCheckpoint() == nil || a.GetSpareOf() != "" {
		return nil
	}
	d, err := mgr.Task(a).OpenCheckpointDir()
	if d == nil || err != nil {
		return nil
	}
	watcher, err := checkpoint.WatchRenames(d.Root, d.Path)
	if err != nil { // the saver tries again
		_ = d.Root.Close()
		return nil
	}
	watcher.OwnRoot(d.Root)
	return watcher
}

// Start starts a saver for the task. It returns nil if the job does not use
// checkpoints. It also returns nil for a spare, because the content of a shared working directory
// belongs to the running gang. watcher is nil or the result of WatchCheckpointDir.
func Start(ctx context.Context, mgr *content.Manager, a *pb.Assignment, watcher *checkpoint.RenameWatcher) *Saver {
	if a.GetCheckpoint() == nil || a.GetSpareOf() != "" {
		return nil
	}
	sv := newSaver(ctx, mgr, a, watcher)
	go sv.run()
	return sv
}

func newSaver(ctx context.Context, mgr *content.Manager, a *pb.Assignment, watcher *checkpoint.RenameWatcher) *Saver {
	spec, task := a.GetCheckpoint(), a.GetTask()
	ctx, cancel := context.WithCancel(ctx)
	sv := &Saver{manager: mgr, task: mgr.Task(a), ctx: ctx, cancel: cancel, ownerUID: -1, scanInterval: checkpointScanInterval,
		startedAt: mgr.Site().PreparedAt(task.GetId()),
		taskID:    task.GetId(), worldSize: a.GetAttempt().GetWorldSize(), perRank: taskdir.SavesPerRank(spec),
		proof:         hex.EncodeToString(a.GetCheckpointProof()),
		baseKey:       checkpoint.Key{Job: task.GetJobId(), Epoch: task.GetEpoch(), Rank: task.GetRank()},
		hostPath:      func(name string) string { return mgr.Site().CheckpointHostPath(a, name) },
		announcements: make(chan []exec.CheckpointNotice, 1), ending: make(chan struct{}), done: make(chan struct{}),
		watcher: watcher, paths: map[string]*pathState{}, resume: a.GetResume().GetCheckpoint()}
	if uid, _, err := mgr.Site().OwnerIDs(a); err == nil {
		sv.ownerUID = uid
	}
	sv.workDir = exec.HomeDir(mgr.Site().TaskDir(task.GetId()))
	// A container's working directory may be inside the image.
	if dir := a.GetRole().GetWorkdir(); dir != "" && dir != sv.workDir && !taskenv.RunsInContainer(a) {
		sv.homeDir = sv.workDir
		sv.workDir = dir
		sv.readsWorkdir.Store(!taskenv.UsesPrivateCheckpointDir(a))
	}
	switch {
	case taskenv.UsesPrivateCheckpointDir(a):
		sv.scanDir, _ = sv.resolveTaskPath(exec.DefaultCheckpointDir(mgr.Site().TaskDir(task.GetId())))
	case taskdir.RecordsTree(a) || !sharesWorkdirWithLowerRank(a):
		rel, err := taskenv.RelPathWithin(sv.workDir, spec.GetPath())
		if err != nil {
			mgr.ReportRejected(sv.baseKey, spec.GetPath(), err.Error())
		}
		sv.scanDir = rel
	}
	sv.initMemoryState(a)
	if taskdir.RecordsTree(a) {
		sv.loadTreeRecorder(a)
	}
	return sv
}

// sharesWorkdirWithLowerRank reports whether a lower rank on the node has the task's checkpoint
// directory. Files there cannot be attributed to a task, so the task must announce its checkpoints.
func sharesWorkdirWithLowerRank(a *pb.Assignment) bool {
	return a.GetTask().GetLocalRank() > 0 && a.GetRole().GetWorkdir() != "" && !taskenv.UsesPrivateCheckpointDir(a)
}

// Announce passes the task's checkpoint announcements to the saver.
func (sv *Saver) Announce(announced []exec.CheckpointNotice) {
	if sv == nil || len(announced) == 0 {
		return
	}
	select { // Replace any pending list. The new list includes its entries.
	case <-sv.announcements:
	default:
	}
	sv.announcements <- announced
}

// Finish stores the checkpoints that remain after the task has ended and waits for the servers to
// acknowledge the newest. finalSaveTimeout and finalAckTimeout limit the wait.
func (sv *Saver) Finish() {
	if sv == nil {
		return
	}
	close(sv.ending)
	storeCtx, cancel := context.WithTimeout(sv.ctx, finalSaveTimeout)
	defer cancel()
	select {
	case <-sv.done:
	case <-storeCtx.Done():
		return
	}
	ctx, cancel := context.WithTimeout(sv.ctx, finalAckTimeout)
	defer cancel()
	if sv.hasStored {
		sv.flushLastCheckpoint(ctx)
		sv.manager.WaitForAck(ctx, sv.newest.Key)
	}
}

// HasStoredAllSaves reports whether the last part of an ended task has every save in the task's
// checkpoint directory. It is false for a nil Saver, and for a task that stores single entries.
func (sv *Saver) HasStoredAllSaves() bool { return sv != nil && sv.storedAll.Load() }

// NeedsWorkdir reports whether the saver can block on a working directory that the job has named.
func (sv *Saver) NeedsWorkdir() bool {
	select {
	case <-sv.done:
		return false
	default:
		return sv.homeDir != "" && (sv.readsWorkdir.Load() || !sv.hasRoots.Load())
	}
}

// Abandon stops a blocked saver without waiting, and reports the cause to the user.
func (sv *Saver) Abandon(cause error) {
	sv.isAbandoned.Store(true)
	sv.cancel()
	sv.manager.ReportRejected(sv.baseKey, "directory", "cannot look for a last checkpoint, because "+cause.Error())
}

// Stop stops the saver and waits for its goroutine to exit, unless the saver was abandoned.
func (sv *Saver) Stop() {
	if sv != nil && !sv.isAbandoned.Load() {
		sv.cancel()
		<-sv.done
	}
}

func (sv *Saver) run() {
	defer close(sv.done)
	defer sv.Close()
	sv.open()
	defer sv.watchTmpfsSpace()()
	sv.scanAndStore(false)
	tick := time.NewTicker(sv.scanInterval)
	defer tick.Stop()
	for {
		var changed <-chan struct{}
		if sv.watcher != nil {
			changed = sv.watcher.Changed()
		}
		select {
		case <-sv.ctx.Done():
			return
		case <-sv.ending:
			sv.drainAnnouncements()
			sv.waitForCoveredRanks()
			sv.scanAndStore(true)
			sv.LeaveSharedDir(sv.manager.Now())
			return
		case announced := <-sv.announcements:
			sv.applyAnnouncements(announced)
		case <-changed:
		case <-tick.C:
		}
		sv.scanAndStore(false)
	}
}

// Open returns a Saver without a goroutine, for a task that uses checkpoints. The caller drives the
// Saver with Scan, LeaveSharedDir and Close, and must not call Announce, Finish or Stop.
func Open(ctx context.Context, mgr *content.Manager, a *pb.Assignment) *Saver {
	sv := newSaver(ctx, mgr, a, nil)
	sv.open()
	return sv
}

func (sv *Saver) open() {
	sv.openDirs() // do this first, so that the watcher misses as few renames as possible
	sv.restoreFromStoredRefs()
}

// Scan applies the task's announcements and stores the finished checkpoints, on a Saver from Open.
// Scan skips the pause after a slow scan, because that pause depends on the real clock.
func (sv *Saver) Scan(announced []exec.CheckpointNotice, ended bool) {
	sv.applyAnnouncements(announced)
	if sv.tree != nil {
		sv.tree.nextScan = time.Time{}
	}
	sv.scanAndStore(ended)
}

// LeaveSharedDir marks the task as ended for the other tasks that use its checkpoint directory. A
// Saver from Start calls LeaveSharedDir itself.
func (sv *Saver) LeaveSharedDir(now time.Time) {
	if sv.shared != nil {
		sv.shared.Leave(now)
	}
}

// Close releases the Saver's directories and pins. A Saver from Start calls Close itself.
func (sv *Saver) Close() {
	sv.watcher.Close()
	if sv.tree != nil {
		sv.tree.unpin()
	}
	for _, root := range []*taskfs.Dir{sv.workRoot, sv.homeRoot, sv.memoryRoot} {
		if root != nil {
			root.Close()
		}
	}
}

// homePathPrefix marks a saver path as relative to the task's private directory. A path inside the
// working directory never has this prefix.
const homePathPrefix = "../"

// resolveTaskPath converts a path given by the task to a saver path.
func (sv *Saver) resolveTaskPath(name string) (string, error) {
	// The path may be based on $HOME, which can be a short symlink.
	name = sv.hostPath(sv.manager.Site().ExpandShortPath(sv.taskID, name))
	if p, is := sv.resolveMemoryPath(name); is {
		return p, nil
	}
	rel, err := taskenv.RelPathWithin(sv.workDir, name)
	if err != nil && sv.homeDir != "" && filepath.IsAbs(name) {
		if homeRel, relErr := taskenv.RelPathWithin(sv.homeDir, name); relErr == nil {
			return homePathPrefix + homeRel, nil
		}
	}
	return rel, err
}

// rootAndRelPath splits a saver path into its root and the path relative to that root.
func (sv *Saver) rootAndRelPath(p string) (*taskfs.Dir, string) {
	if rel, is := strings.CutPrefix(p, memoryPathPrefix); is {
		return sv.memoryRoot, rel
	}
	if rel, private := strings.CutPrefix(p, homePathPrefix); private {
		return sv.homeRoot, rel
	}
	return sv.workRoot, p
}

// restoreFromStoredRefs initializes the saver from the checkpoints that a previous agent process
// stored for this task.
func (sv *Saver) restoreFromStoredRefs() {
	for _, ref := range sv.storedRefs() {
		if ref.Tree != "" {
			if sv.tree != nil {
				sv.noteStored(ref)
			}
			continue
		}
		// Entries that are older than a numbered checkpoint need no second look. Entries in the tmpfs
		// are stored again, so that the saver can track when to free them.
		at := time.UnixMilli(ref.SavedMS).Add(time.Millisecond)
		if at.After(sv.startedAt) && ref.FallbackLevel == checkpoint.LevelNumbered && sv.memoryLink == "" {
			sv.startedAt = at
		}
		sv.noteStored(ref)
	}
}

// drainAnnouncements applies any pending announcements without blocking.
func (sv *Saver) drainAnnouncements() {
	select {
	case announced := <-sv.announcements:
		sv.applyAnnouncements(announced)
	default:
	}
}

func (sv *Saver) applyAnnouncements(announced []exec.CheckpointNotice) {
	for _, t := range announced {
		if t.Number <= sv.lastAnnouncement {
			continue
		}
		sv.lastAnnouncement = t.Number
		rel, err := sv.resolveTaskPath(t.Path)
		if reason := "is outside the working directory"; err != nil || path.Base(rel) == "." {
			if err == nil {
				reason = "is the working directory itself; save in a subdirectory, such as step-1200"
			}
			sv.manager.ReportRejected(sv.baseKey, path.Base(t.Path), "the task announced a checkpoint, but the path "+t.Path+" "+reason)
			continue
		}
		if !strings.HasPrefix(rel, homePathPrefix) && !strings.HasPrefix(rel, memoryPathPrefix) {
			sv.readsWorkdir.Store(true)
		}
		state := sv.state(rel)
		state.announcement, state.wasAnnounced, state.retryAt, sv.announces = &t, true, time.Time{}, true
	}
}

// scanAndStore stores all finished checkpoints. Lower fallback levels go first, because a stored
// entry outranks the entries of higher levels. Within a level, the oldest goes first. After the task
// has ended, time is limited, so the newest goes first.
func (sv *Saver) scanAndStore(ended bool) {
	if !sv.openDirs() {
		return
	}
	defer sv.freeDroppedCheckpoints()
	var users taskdir.DirUsers
	if sv.shared != nil { // also after a fallback, so that other jobs see this task
		users = sv.shared.Users(sv.manager.Now())
	}
	if sv.tree != nil && sv.scanTree(ended, users) {
		sv.storedAll.Store(ended && !sv.tree.omitsSave)
		return
	}
	task, until := sv.taskState(ended)
	all := append(sv.listCandidates(), sv.listAnnouncedCandidates()...)
	slices.SortStableFunc(all, func(a, b checkpointCandidate) int {
		byTime := a.LastChange().Compare(b.LastChange())
		if ended {
			byTime = -byTime
		}
		return cmp.Or(cmp.Compare(a.fallbackLevel(), b.fallbackLevel()), byTime)
	})
	for _, f := range all {
		if sv.ctx.Err() != nil {
			return
		}
		evidence := sv.gatherEvidence(f, all, task, until)
		if sv.isReadyToStore(f, evidence) {
			sv.storeCandidate(f, ended)
		} else {
			sv.reportSkipped(f, evidence)
		}
	}
}

// openDirs opens the saver's roots and starts the rename watcher, if not done yet. It reports
// whether all roots are open.
func (sv *Saver) openDirs() bool {
	if !sv.openRoot(&sv.workRoot, sv.workDir) || !sv.openRoot(&sv.homeRoot, sv.homeDir) || !sv.openRoot(&sv.memoryRoot, sv.memoryDir) {
		return false
	}
	if !sv.hasRoots.Swap(true) {
		sv.workRoot.SeenAs = cmp.Or(sv.manager.Site().StableWorkdir(sv.task.Assignment), sv.workDir)
	}
	if a := sv.task.Assignment; sv.shared == nil && taskdir.RecordsTree(a) && sv.scanDir != "" {
		root, dir := sv.rootAndRelPath(sv.scanDir)
		if d := (&taskdir.CheckpointDir{Root: root, Path: dir}); sv.task.IsLastingDir(d) {
			sv.shared = taskdir.NewSharedDir(d, a, sv.ownerUID)
		}
	}
	if sv.scanDir != "" {
		sv.refreshWatcher()
	}
	return true
}

// watchDirs adds subdirectories of the checkpoint directory to the rename watcher.
func (sv *Saver) watchDirs(names ...string) {
	if sv.watcher == nil {
		return
	}
	for _, name := range names {
		_ = sv.watcher.Watch(name) // the next scan tries again
	}
}

// refreshWatcher watches the checkpoint directory. After an error, the next scan tries again.
func (sv *Saver) refreshWatcher() {
	if sv.watcher == nil {
		sv.watcher, _ = checkpoint.WatchRenames(sv.rootAndRelPath(sv.scanDir))
	}
	sv.watchDirs(".")
}

// openRoot opens dir as *root, unless dir is empty or already open. It returns false on failure, and
// tells the user once if the task may not use dir.
func (sv *Saver) openRoot(root **taskfs.Dir, dir string) bool {
	if dir == "" || *root != nil {
		return true
	}
	var err error
	if *root, err = sv.task.Open(dir); errors.Is(err, fs.ErrPermission) && !sv.reportedDenial {
		sv.reportedDenial = true
		sv.manager.ReportRejected(sv.baseKey, path.Base(dir), err.Error())
	}
	return err == nil
}
