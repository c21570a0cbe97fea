package checkpoint

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file compares a checkpoint directory with the tree that the tracker stored last.

const (
	maxPointerBytes  = 4 << 10 // a larger file is no pointer
	maxSnapshotBytes = 1 << 20 // a side file up to this size is read at once
	maxScanTextBytes = 64 << 20
	minLogAppends    = 2
)

// Observation is what the caller knows about the task at the time of a scan.
type Observation struct {
	Task TaskState
	Now  time.Time // the latest time at which the task could write
	// See Evidence.WasKilled.
	WasKilled bool
	// The ended task has renamed its link to the tmpfs, so it has left no files at the checkpoint path.
	HasMovedDir bool

	Renames       map[string]time.Time    // the entries that were renamed into place
	Announcements map[string]Announcement // by path; the announcements that no stored tree reflects yet
	Tolerance     time.Duration           // see ClockTolerance
	// Another rank records the directory, which this task shares. This task records only what it announces.
	OnlyAnnounced bool
	Leader        *LeaderTree // nil unless another rank is known to lead
	Leads         bool        // this rank is known to lead
	// The number of other ranks that write into the directory, and whose saves only this task records.
	CoveredRanks int
}

// Announcement is a task's statement that a save is finished.
type Announcement struct {
	Step int64 // negative if the task named none
	At   time.Time
}

// LeaderTree describes the latest tree of the rank that leads a gang.
type LeaderTree struct {
	KeptSteps []int64
	Saved     time.Time
	Explicit  bool // the leading rank marks its saves as finished
	// The leading rank has not saved a successor of the restored save.
	RestoredEntry bool
}

// TreeScan holds the differences between a directory and the stored tree.
type TreeScan struct {
	dir     TreeDir
	obs     *Observation
	items   []*treeItem     // the entries that are new or have changed
	present map[string]bool // every path in the directory
	dirs    []savetree.File // every subdirectory
	// Directories that contain checkpoints, and that a tree of the working directory does not include.
	Unselected []string
	// The subdirectories into which the task may rename a save.
	Containers []string

	restored map[fileStamp]saveAge // see keepAgeOfOldSave; nil until it is needed
}

// treeItem is an entry that differs from its stored version.
type treeItem struct {
	savetree.Entry // the entry as it would be stored
	nodes          []*treeNode
	stored         *savetree.Entry // nil if the entry is new
	fingerprint    string

	changed  Shape // the new and rewritten files, without logs
	rewrites bool  // a file that existed earlier was rewritten
	probe    Entry // the result of inspecting a save
	text     []byte
	problem  string
	// The files and directories of the entry that cannot be read. nodes lacks them.
	unreadable []*treeNode
	// The latest change to the permissions of a file whose data is unchanged, or 0.
	modeChanged int64

	announcement *Announcement
	renamed      bool
	isPointer    bool
	hardLink     bool
}

func (it *treeItem) isDir() bool { return it.nodes[0].isDir() }

// isExplicit reports whether the task has marked the save as finished.
func (it *treeItem) isExplicit() bool {
	return it.announcement != nil || it.renamed || it.probe.HasDoneMarker
}

// extends reports whether the task has only added files to a stored entry.
func (it *treeItem) extends() bool { return it.stored != nil && !it.rewrites }

// Scan lists the directory. The error may be ErrTooManyFiles, or wrap ErrRejected.
func (t *TreeTracker) Scan(dir TreeDir, obs *Observation) (*TreeScan, error) {
	for name, a := range obs.Announcements {
		t.Announced[name] = true
		t.LastAnnouncement = max(t.LastAnnouncement, a.At.UnixNano())
	}
	if obs.OnlyAnnounced { // the recording rank has the other entries, so their absence here is no deletion
		t.Index.Entries = slices.DeleteFunc(t.Index.Entries, func(e savetree.Entry) bool { return !t.isWithinAnnounced(e.Path) })
	}
	dir.Root = localRoot{dir.Root, dir, t}
	s := &TreeScan{dir: dir, obs: obs, present: map[string]bool{}}
	top, err := t.walkAndNote(s)
	if err != nil {
		return nil, err
	}
	for _, n := range top.flatten(nil) {
		s.present[n.path] = true
		if n.isDir() && n != top {
			s.dirs = append(s.dirs, n.toFile())
		}
	}
	textBytes := 0
	for _, n := range t.partition(top, obs) {
		s.noteContainer(n)
		unreadable := t.pruneUnreadable(n)
		if t.isUnchanged(n, obs) {
			continue
		}
		it := t.describe(dir, n, obs)
		it.unreadable = unreadable
		t.keepAgeOfOldSave(s, it)
		if textBytes += len(it.text); textBytes > maxScanTextBytes {
			it.text = nil
		}
		s.items = append(s.items, it)
	}
	t.forgetMissing(s)
	return s, nil
}

// noteContainer records the parent of an entry that is a directory. It also records an empty entry,
// which may become such a parent.
func (s *TreeScan) noteContainer(entry *treeNode) {
	if !entry.isDir() || len(s.Containers) >= maxWatchedDirs {
		return
	}
	dir := path.Dir(entry.path)
	if len(entry.children) == 0 && labelOfName(entry.name()) == savetree.NoStep && !savetree.IsTemporaryName(entry.name()) {
		dir = entry.path
	}
	if dir != "." && !slices.Contains(s.Containers, dir) {
		s.Containers = append(s.Containers, dir)
	}
}

func (t *TreeTracker) walk(dir TreeDir, obs *Observation) (*treeNode, error) {
	return t.walkAndNote(&TreeScan{dir: dir, obs: obs, present: map[string]bool{}})
}

// walkAndNote lists the directory without the dropped entries, which it only notes as present.
func (t *TreeTracker) walkAndNote(s *TreeScan) (*treeNode, error) {
	limit := savetree.MaxFiles + t.RestoredFiles
	w := treeWalker{TreeDir: s.dir, limit: limit, left: limit}
	w.include = func(n *treeNode) bool {
		if dropped, found := t.Dropped[n.path]; found {
			isWanted := s.obs.Leader != nil && !t.InMemory && slices.Contains(s.obs.Leader.KeptSteps, dropped.Step)
			if (trackedFile{ID: dropped.ID, IsLinked: t.InMemory}).matches(n.id) && !isWanted {
				s.present[n.path] = true
				return false
			}
			t.undrop(n.path)
		}
		if isStateDirName(n.name()) {
			return false
		}
		if s.obs.OnlyAnnounced {
			return t.leadsToAnnounced(n.path) || t.isWithinAnnounced(n.path)
		}
		return s.dir.Path != "." || strings.Contains(n.path, "/") || t.selectInWorkdir(s, n)
	}
	top := &treeNode{path: ".", id: FileID{Mode: fs.ModeDir}}
	err := w.walkChildren(top, 0)
	if errors.Is(err, ErrTooManyFiles) {
		return nil, err
	}
	return top, explainListError(s.dir.Root, s.dir.Path, err)
}

// selectInWorkdir reports whether an entry of a working directory may hold checkpoints. The others
// are code and data.
func (t *TreeTracker) selectInWorkdir(s *TreeScan, n *treeNode) bool {
	_, tracked := t.Files[n.path]
	_, renamed := s.obs.Renames[n.path]
	switch {
	case tracked, t.leadsToAnnounced(n.path), IsCheckpointName(n.path) && !isLogName(n.path):
		return true
	case !n.isDir():
		return false
	case isCheckpointParent(n), renamed && labelOfName(n.path) != savetree.NoStep:
		return true
	}
	if _, err := s.dir.Root.Lstat(path.Join(n.path, doneMarker)); err == nil {
		return true
	}
	if n.written > t.Index.Started {
		names, _ := chunk.ReadDirNames(s.dir.Root, n.path, maxScanEntries) // the hint is optional
		if containsCheckpoints(names) {
			s.Unselected = append(s.Unselected, n.path)
		}
	}
	return false
}

// leadsToAnnounced reports whether name is an announced path or one of its parents.
func (t *TreeTracker) leadsToAnnounced(name string) bool {
	for announced := range t.Announced {
		if savetree.IsWithin(announced, name) {
			return true
		}
	}
	return false
}

func (t *TreeTracker) isWithinAnnounced(name string) bool {
	for ; name != "."; name = path.Dir(name) {
		if t.Announced[name] {
			return true
		}
	}
	return false
}

// partition returns the entries of the directory top.
func (t *TreeTracker) partition(top *treeNode, obs *Observation) []*treeNode {
	parents := map[string]bool{}
	addParents := func(name string) {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			parents[dir] = true
		}
	}
	for name := range t.Announced {
		addParents(name)
	}
	for name := range t.Dropped {
		addParents(name)
	}
	for _, e := range t.Index.Entries {
		if e.Kind == savetree.Save && (e.Step != savetree.NoStep || e.Inherited) {
			addParents(e.Path)
		}
	}
	p := partitioner{
		holds: func(dir string) bool { return parents[dir] && !t.Announced[dir] },
		isEntry: func(n *treeNode) bool {
			_, renamed := obs.Renames[n.path]
			stored := t.storedEntry(n.path)
			return renamed || t.Announced[n.path] || stored != nil && stored.Kind == savetree.Save
		},
	}
	return p.entriesOf(top, nil)
}

// isUnchanged reports whether the entry n equals its stored version, or is still someone else's.
func (t *TreeTracker) isUnchanged(n *treeNode, obs *Observation) bool {
	if _, announced := obs.Announcements[n.path]; announced {
		return false
	}
	nodes, stored := n.flatten(nil), t.storedEntry(n.path)
	if stored != nil && len(stored.Files) != len(nodes) {
		return false
	}
	return !slices.ContainsFunc(nodes, func(n *treeNode) bool {
		if stored == nil {
			id, foreign := t.Foreign[n.path]
			return !foreign || !n.isDir() && !id.hasSameData(n.id)
		}
		f, tracked := t.Files[n.path]
		return !tracked || f.ID.Mode != n.id.Mode || !n.isDir() && !f.matches(n.id)
	})
}

// describe inspects an entry that has changed.
func (t *TreeTracker) describe(dir TreeDir, n *treeNode, obs *Observation) *treeItem {
	it := &treeItem{nodes: n.flatten(nil), stored: t.storedEntry(n.path)}
	it.Path = n.path
	it.Rank = t.Rank
	it.Step, it.Series = labelAndSeries(n.path)
	t.classify(dir, it)
	t.compareFiles(it)
	isUnmodifiedSince := func(at time.Time) bool { return it.Written <= at.Add(obs.Tolerance).UnixNano() }
	if at, found := obs.Renames[n.path]; found {
		it.renamed = isUnmodifiedSince(at)
	}
	if a, found := obs.Announcements[n.path]; found && (a.At.IsZero() || isUnmodifiedSince(a.At)) {
		it.announcement = &a
	}
	if it.Kind == savetree.Save {
		it.inspect(dir)
	}
	if it.extends() && it.stored.Kind == savetree.Save {
		it.Step = it.stored.Step
	}
	if it.announcement != nil && it.announcement.Step >= 0 {
		it.Step = it.announcement.Step
	}
	it.Announced = it.announcement != nil || it.extends() && it.stored.Announced
	it.Level = levelOf(&it.Entry, n.isDir())
	it.setTimesAndShape(t.pendingFor(n.path))
	return it
}

// classify sets the kind of an entry, and reads the entry if it is a small side file.
func (t *TreeTracker) classify(dir TreeDir, it *treeItem) {
	n := it.nodes[0]
	name := n.name()
	switch {
	case t.Announced[n.path]:
		it.Kind = savetree.Save
	case it.stored != nil && it.stored.Kind == savetree.Save && n.id.Mode.IsRegular() && t.Files[n.path].matches(n.id):
		it.Kind = savetree.Save // only the permissions have changed, and the data may be on another node
	case n.isDir() && len(n.children) == 0 && !isStepName(name) && n.problem == "":
		it.Kind = savetree.Side
	case n.isDir(), n.problem != "" && IsCheckpointName(name):
		it.Kind = savetree.Save
	case n.link != "":
		it.Kind = savetree.Side
	case isLogName(name):
		it.Kind = savetree.Log
	case stateFileRE().MatchString(name), isStepName(name):
		it.Kind = savetree.Save
	default:
		it.Kind = t.classifyByContent(dir, it)
	}
}

func (t *TreeTracker) classifyByContent(dir TreeDir, it *treeItem) savetree.Kind {
	n := it.nodes[0]
	state := t.pendingFor(n.path)
	head := readHead(dir, n, maxPointerBytes)
	if n.id.Size != state.size || !bytes.Equal(head, state.head) {
		if n.id.Size > state.size && state.size > 0 && bytes.HasPrefix(head, state.head) {
			state.appends++
		} else {
			state.appends = 0
			delete(t.Logs, n.path)
		}
		state.head = head
		state.size = n.id.Size
	}
	if state.appends >= minLogAppends && t.hasSaveSince(state.began, it.stored) {
		t.Logs[n.path] = true
	}
	isText := textFileRE().MatchString(n.name())
	switch {
	case t.Logs[n.path]:
		return savetree.Log
	case it.stored != nil && it.stored.Kind == savetree.Save: // a torn file can be small enough to look like a side file
		return savetree.Save
	case !isText && (it.Step != savetree.NoStep || n.id.Size > maxPointerBytes || !utf8.Valid(head) || bytes.IndexByte(head, 0) >= 0):
		return savetree.Save
	}
	it.text = readSmallFile(dir, n)
	return savetree.Side
}

// hasSaveSince reports whether a save was stored after a file began to grow.
func (t *TreeTracker) hasSaveSince(began int64, stored *savetree.Entry) bool {
	if stored != nil {
		began = stored.Began
	}
	return slices.ContainsFunc(t.Index.Entries, func(e savetree.Entry) bool {
		return e.Kind == savetree.Save && e.Level <= LevelLatest && !e.Inherited && e.Began > began
	})
}

// compareFiles lists the files of an entry and finds those that the task has written.
func (t *TreeTracker) compareFiles(it *treeItem) {
	earlier := map[string]savetree.File{}
	if it.stored != nil {
		for _, f := range it.stored.Files {
			earlier[f.Path] = f
		}
	}
	digest := sha256.New()
	for _, n := range it.nodes {
		f, isLog := n.toFile(), it.isDir() && !n.isDir() && isLogName(n.name())
		tracked, wasTracked := t.Files[n.path]
		foreign, wasForeign := t.Foreign[n.path]
		old, wasStored := earlier[n.path]
		switch unchanged := wasTracked && tracked.matches(n.id); {
		case unchanged && wasStored:
			f = it.withCurrentMode(old, n)
		case unchanged, n.isDir(), isLog, wasForeign && foreign.hasSameData(n.id):
		case n.name() != doneMarker || !it.isDir():
			it.changed = Shape{Files: it.changed.Files + 1, Bytes: it.changed.Bytes + n.id.Size}
			it.rewrites = it.rewrites || wasStored || wasForeign
		}
		it.Files = append(it.Files, f)
		if n.problem != "" {
			it.problem = n.problem
		}
		if !isLog {
			it.Written = max(it.Written, n.written)
			fmt.Fprint(digest, n.path, n.id)
		}
	}
	it.fingerprint = string(digest.Sum(nil))
}

// withCurrentMode returns a stored file with the permissions that the file has now.
func (it *treeItem) withCurrentMode(f savetree.File, n *treeNode) savetree.File {
	if f.Mode != n.id.Mode {
		f.Mode = n.id.Mode
		f.ModeChanged = n.changed
		it.modeChanged = max(it.modeChanged, n.changed)
	}
	return f
}

// inspect reads the formats of the files of a save.
func (it *treeItem) inspect(dir TreeDir) {
	top := it.nodes[0]
	it.probe = Entry{Name: top.name(), IsDir: top.isDir(), ChangeTime: time.Unix(0, top.changed), WriteTime: time.Unix(0, it.Written)}
	if !top.isDir() {
		it.probe.inspectFile(dir.Root, dir.join(it.Path))
		if it.probe.Step > 0 {
			it.Step = it.probe.Step
		}
		return
	}
	if at := slices.IndexFunc(top.children, isDoneMarker); at >= 0 {
		marker := top.children[at]
		isLater := func(n *treeNode) bool { return !n.isDir() && !isLogName(n.name()) && n.written > marker.changed }
		it.probe.HasDoneMarker = !top.hasDescendant(isLater)
	}
	if !it.probe.HasDoneMarker {
		it.probe.inspectDir(dir.Root, dir.join(it.Path))
	}
}

func (it *treeItem) setTimesAndShape(state *pendingState) {
	if state.began == 0 {
		state.began = it.Written
		for _, f := range it.Files {
			if it.stored == nil && !f.Mode.IsDir() {
				state.began = min(state.began, f.Changed)
			}
		}
	}
	it.Began = min(state.began, it.Written)
	it.WrittenFiles = it.changed.Files
	it.WrittenBytes = it.changed.Bytes
	it.Rewritten = it.stored != nil && (it.rewrites || it.stored.Rewritten)
	if !it.extends() {
		return
	}
	it.Began = it.stored.Began
	it.WrittenFiles += it.stored.WrittenFiles
	it.WrittenBytes += it.stored.WrittenBytes
	if it.changed.Files == 0 || it.Step != savetree.NoStep { // an addition does not make an old save the newest
		it.Written = it.stored.Written
		it.Inherited = it.stored.Inherited
		it.Renamed = it.stored.Renamed
		it.OtherJob = it.stored.OtherJob
	}
}

// forgetMissing updates the state of the entries that the directory no longer has.
func (t *TreeTracker) forgetMissing(s *TreeScan) {
	for name, dropped := range t.Dropped {
		if !s.present[name] {
			delete(t.Dropped, name)
			t.markRotating(dropped.Series)
		}
	}
	for _, e := range t.Index.Entries {
		switch state := t.pending[e.Path]; {
		case s.present[e.Path] && state != nil:
			state.missing = 0
		case !s.present[e.Path] && (state == nil || state.missing == 0):
			t.pending[e.Path] = &pendingState{missing: s.obs.Now.UnixNano()}
			if e.Series != e.Path {
				t.markRotating(e.Series)
			}
		}
	}
	isGone := func(name string) bool { return !s.present[name] && t.storedEntry(name) == nil }
	maps.DeleteFunc(t.pending, func(name string, _ *pendingState) bool { return isGone(name) })
	maps.DeleteFunc(t.Announced, func(name string, _ bool) bool { return isGone(name) || t.Dropped[name].Series != "" })
	maps.DeleteFunc(t.Returned, func(name string, _ saveAge) bool { return !s.present[name] || t.storedEntry(name) != nil })
	maps.DeleteFunc(t.unreadable, func(name string, _ unreadableFile) bool { return !s.present[name] })
	maps.DeleteFunc(t.Logs, func(name string, _ bool) bool { return isGone(name) })
}

// markRotating records that the script deletes from a series itself. The dropped entries of that series
// return to the tree, each with the other entries of its save.
func (t *TreeTracker) markRotating(series string) {
	if t.InMemory || slices.Contains(t.Index.Rotating, series) || len(t.Index.Rotating) >= maxSeries {
		return
	}
	t.Index.Rotating = append(slices.Clip(t.Index.Rotating), series)
	steps := map[int64]bool{}
	for _, dropped := range t.Dropped {
		if dropped.Series == series && dropped.Step != savetree.NoStep {
			steps[dropped.Step] = true
		}
	}
	for name, dropped := range t.Dropped {
		if dropped.Series == series || steps[dropped.Step] {
			t.undrop(name)
		}
	}
}

func (n *treeNode) toFile() savetree.File {
	f := savetree.File{Path: n.path, Mode: n.id.Mode, Link: n.link, Modified: n.id.Modified, Changed: max(n.written, n.changed)}
	if n.id.Mode.IsRegular() {
		f.Size = n.id.Size
	}
	return f
}

// readHead returns up to limit bytes of a regular file, or nil.
func readHead(dir TreeDir, n *treeNode, limit int64) []byte {
	if !n.id.Mode.IsRegular() || n.problem != "" {
		return nil
	}
	f, err := dir.Root.OpenFile(dir.join(n.path), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	return readRange(f, 0, min(n.id.Size, limit))
}

// readSmallFile returns the content that a file had during the walk, or nil if the file is large or
// has changed since.
func readSmallFile(dir TreeDir, n *treeNode) []byte {
	if n.id.Size > maxSnapshotBytes {
		return nil
	}
	data := readHead(dir, n, maxSnapshotBytes)
	after := &treeNode{}
	if info, err := dir.Root.Stat(dir.join(n.path)); err == nil {
		after.setInfo(info)
	}
	if after.id != n.id || int64(len(data)) != n.id.Size {
		return nil
	}
	return data
}

// pointerText returns the text with which a node may name another entry.
func pointerText(n *treeNode, content []byte) []byte {
	if n.link != "" {
		return []byte(n.link)
	}
	if len(content) > maxPointerBytes {
		return nil
	}
	return content
}

// isWholeJSON reports whether a side file is one JSON value, and so cannot be partly written.
func (it *treeItem) isWholeJSON() bool {
	return path.Ext(it.Path) == ".json" && isValidJSON(it.text)
}

// isCutShort reports whether a side file with the name of a JSON file ends before or within a value.
func (it *treeItem) isCutShort() bool {
	if path.Ext(it.Path) != ".json" || it.text == nil {
		return false
	}
	text := nonFiniteRE().ReplaceAll(it.text, []byte("0"))
	text = bytes.TrimRight(text, "-InfinityNaN") // the file can end within one of those words
	values := json.NewDecoder(bytes.NewReader(text))
	for count := 0; ; count++ {
		if err := values.Decode(new(json.RawMessage)); err != nil {
			return errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) && count == 0
		}
	}
}

func isValidJSON(text []byte) bool { return json.Valid(nonFiniteRE().ReplaceAll(text, []byte("0"))) }
