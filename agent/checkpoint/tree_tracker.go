package checkpoint

import (
	"crypto/sha256"
	"encoding/gob"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"llmos/transport/savetree"
)

// TreeTracker follows one task's checkpoint directory and decides what each recovery point contains.
// The caller repeats three steps: Scan lists the directory, Plan selects the finished changes, and
// Commit records that the planned tree was stored. A TreeTracker is not safe for concurrent use.
type TreeTracker struct {
	TreeOptions
	trackerState
	pending map[string]*pendingState // by entry path; lost when the agent restarts

	unreadable map[string]unreadableFile // the files inside entries that a copy could not read; also lost
}

// TreeOptions describes the task of a TreeTracker.
type TreeOptions struct {
	Rank     int32
	Keep     int  // the number of saves to keep of a series from which the script never deletes
	InGang   bool // the job has other ranks
	InMemory bool // only the latest save of each series is kept
	PerRank  bool // the job says that every rank saves
}

// trackerState is the part of a TreeTracker that survives a restart of the agent.
type trackerState struct {
	Index    savetree.Index         // the latest stored tree, or else the restored tree
	Files    map[string]trackedFile // the files of Index
	Revision uint32                 // number of parts that the task has stored

	Foreign   map[string]FileID       // the files that the directory had before the task started
	Dropped   map[string]DroppedEntry // the entries that the retention rule omits
	Returned  map[string]saveAge      // the dropped entries that a scan must store again
	History   map[string][]saveEvent  // the latest saves of each series, oldest first
	Announced map[string]bool         // the paths that the task has announced
	Reported  map[uint64]bool         // the series that the servers know this rank to write
	Logs      map[string]bool         // the files that the task only appends to
	Born      map[string]uint32       // the first revision with each entry that the task wrote

	LastAnnouncement int64 // time of the latest announcement
	Amendments       int   // trees without a new save since the latest save
	Explicit         bool  // the task marked the latest primary entry as finished
	KnowsWriters     bool  // an earlier attempt has shown which ranks write the restored series

	RestoredFiles    int // the restored files do not count toward savetree.MaxFiles
	HasOnDemandFiles bool
	HasKeepers       bool     // each restored file is stored by one rank; see Keepers
	OwesPart         bool     // the rank is a keeper, and has not stored a part yet
	HasStoredTree    bool     // the task has stored a part with files
	WroteLatestSave  bool     // the rank wrote a shard of the restored save, in an attempt with the same ranks
	RestoredRotating []string // the series from which any rank of the restored tree deletes
	OlderSaves       []string // the restored saves, except the latest, that the directory still has
	// The series in which the rank saved before the restart, with that of its primary entry first.
	RestoredSeries []restoredSeries
	// The time of the leading rank's save after which the rank last dropped a save; zero if it has not.
	DroppedFor time.Time
}

// trackedFile is a file as it was when the tracker stored or restored it.
type trackedFile struct {
	ID       FileID
	Content  Digest // the task's part that has the data; zero if the task has not stored the file
	IsLinked bool   // the store has a hard link to the file, and may set its time back
	Text     []byte // the content of a small file that may name another entry
	Since    uint32 // the revision of the first part with this version; 0 for a restored file

	// The remaining fields describe a restored file.
	Origin    FileOrigin // zero if the file in the directory differs from the checkpoint
	OnDemand  bool       // reading the file in the directory would fetch it
	IsDamaged bool       // the data in the directory differs from the origin, although the ID is the same
	Elsewhere bool       // another rank keeps the file, or the file is lost
}

// isReadableIn reports whether the directory has the tracked version of the file on this node.
func (f trackedFile) isReadableIn(dir TreeDir, name string) bool {
	return !f.OnDemand && !f.IsDamaged && f.matches(currentID(dir, name))
}

// FileOrigin locates a restored file in the checkpoint from which the task resumed.
type FileOrigin struct {
	Part Digest
	Path string            // in the manifest of Part
	Sum  [sha256.Size]byte // see chunk.Manifest.FileSum
}

// matches reports whether a file with the given ID is unchanged, apart from its permissions.
func (f trackedFile) matches(id FileID) bool {
	if f.IsLinked && id.Modified < f.ID.Modified {
		id.Modified = f.ID.Modified
	}
	return f.ID.hasSameData(id)
}

// DroppedEntry is an entry that the directory has and the tree omits.
type DroppedEntry struct {
	ID          FileID
	Series      string
	Step        int64
	Age         saveAge
	First, Last uint32 // the revisions of the first and the last part with the entry

	// A restored entry returns to the tree as it was. Otherwise each rank would store the files of all ranks.
	Restored *savetree.Entry
	Files    map[string]trackedFile
}

// IsRestored reports whether the entry came from the resume checkpoint, and the task has not written it.
func (e DroppedEntry) IsRestored() bool { return e.First == 0 }

// pendingState is what earlier scans saw of an entry with unstored changes.
type pendingState struct {
	began    int64  // time of the first write that a scan saw
	missing  int64  // when a scan first missed the entry; 0 if the entry exists
	seenOpen string // the entry had this fingerprint while a file was open for writing
	closedAt int64  // when a scan first saw the entry closed again; 0 while the entry is open
	rejected string // the entry cannot be stored while it has this fingerprint
	reason   string // why, if rejected is set
	reported string // the skip reason that the user has seen
	writing  bool   // the servers know that this rank is adding to a stored shard

	versions   fileVersions
	endChecked string // the entry had this fingerprint when checkResizedFiles set end
	end        FileEnd

	head    []byte // the first bytes of a file
	size    int64
	appends int // number of consecutive scans that found only appended data
}

// NewTreeTracker returns a tracker for a task that is about to start in the directory name.
func NewTreeTracker(o TreeOptions, name string, started time.Time) *TreeTracker {
	t := &TreeTracker{TreeOptions: o}
	t.Index = savetree.Index{Name: name, Rank: o.Rank, Started: started.UnixNano()}
	t.makeMaps()
	return t
}

// LoadTreeTracker returns the tracker that Save wrote.
func LoadTreeTracker(o TreeOptions, r io.Reader) (*TreeTracker, error) {
	t := &TreeTracker{TreeOptions: o}
	t.makeMaps()
	return t, gob.NewDecoder(r).Decode(&t.trackerState)
}

func (t *TreeTracker) makeMaps() {
	t.Files = map[string]trackedFile{}
	t.Foreign = map[string]FileID{}
	t.Dropped = map[string]DroppedEntry{}
	t.Returned = map[string]saveAge{}
	t.History = map[string][]saveEvent{}
	t.Announced = map[string]bool{}
	t.Reported = map[uint64]bool{}
	t.Logs = map[string]bool{}
	t.Born = map[string]uint32{}
	t.pending = map[string]*pendingState{}
	t.unreadable = map[string]unreadableFile{}
}

// Save writes the state that a restarted agent needs.
func (t *TreeTracker) Save(w io.Writer) error { return gob.NewEncoder(w).Encode(&t.trackerState) }

func (t *TreeTracker) pendingFor(name string) *pendingState {
	if t.pending[name] == nil {
		t.pending[name] = &pendingState{}
	}
	return t.pending[name]
}

func comparePaths(a, b savetree.Entry) int { return strings.Compare(a.Path, b.Path) }

// storedEntry returns the entry of the tree with the given path, or nil.
func (t *TreeTracker) storedEntry(name string) *savetree.Entry {
	at, found := slices.BinarySearchFunc(t.Index.Entries, savetree.Entry{Path: name}, comparePaths)
	if !found {
		return nil
	}
	return &t.Index.Entries[at]
}

// Contents returns the parts that hold the files of the tree.
func (t *TreeTracker) Contents() []Digest {
	used := map[Digest]bool{}
	for _, f := range t.Files {
		if f.Content != (Digest{}) {
			used[f.Content] = true
		} else if !f.Elsewhere {
			used[f.Origin.Part] = true
		}
	}
	delete(used, Digest{})
	return slices.Collect(maps.Keys(used))
}

// StoredSince returns the revision of the first part that had a path as it is now, or 0 if the path was
// restored. found is false unless the path is an unchanged file of the tree, or an unchanged entry that
// the retention rule omits. info is the current state of the path.
func (t *TreeTracker) StoredSince(name string, info fs.FileInfo) (revision uint32, found bool) {
	var n treeNode
	n.setInfo(info)
	if dropped, isDropped := t.Dropped[name]; isDropped {
		return dropped.First, trackedFile{ID: dropped.ID, IsLinked: t.InMemory}.matches(n.id)
	}
	f, isTracked := t.Files[name]
	return f.Since, isTracked && !n.isDir() && f.matches(n.id)
}

// Commit records that the tree of a plan was stored as content.
func (t *TreeTracker) Commit(p *TreePlan, content Digest) {
	t.Revision++
	t.OwesPart = false
	t.HasStoredTree = true
	files := make(map[string]trackedFile, len(t.Files))
	for _, e := range p.Index.Entries {
		for _, f := range e.Files {
			files[f.Path] = t.Files[f.Path]
		}
	}
	for _, e := range p.Lost {
		if e.Inherited { // the next scan must not take the entry for a new save
			for _, f := range e.Files {
				t.Foreign[f.Path] = t.Files[f.Path].ID
			}
		}
	}
	t.Amendments++
	slices.SortFunc(p.accepted, func(a, b *treeItem) int { return compareWritten(a.Entry, b.Entry) })
	for _, it := range p.accepted {
		t.commitEntry(it, files)
	}
	for name, f := range files {
		if !f.Elsewhere {
			f.Content = content
			files[name] = f
		}
	}
	for name, dropped := range p.dropped {
		dropped.First = t.Born[name]
		dropped.Last = t.Revision - 1
		t.Dropped[name] = dropped
	}
	for _, save := range p.Saves {
		t.Reported[save.Series] = t.Reported[save.Series] || !save.Restored
	}
	t.DroppedFor = p.droppedFor
	t.Explicit = p.Explicit
	t.Files = files
	t.Index = *p.Index
	maps.DeleteFunc(t.Born, func(name string, _ uint32) bool { return t.storedEntry(name) == nil })
}

func (t *TreeTracker) commitEntry(it *treeItem, files map[string]trackedFile) {
	for _, n := range it.nodes {
		delete(t.Foreign, n.path)
		f, kept := files[n.path]
		if !kept {
			continue
		}
		if !f.matches(n.id) {
			f = trackedFile{ID: n.id, IsLinked: it.hardLink, Text: pointerText(n, it.text), Since: t.Revision}
		}
		f.ID.Mode = n.id.Mode
		files[n.path] = f
	}
	if t.Born[it.Path] == 0 {
		t.Born[it.Path] = t.Revision
	}
	if it.Kind != savetree.Log && it.changed.Files > 0 {
		t.recordSave(&it.Entry, it.isPointer, it.stored == nil)
		if it.Kind == savetree.Save {
			t.Amendments = 0
		}
	}
	state := t.pendingFor(it.Path)
	*state = pendingState{head: state.head, size: state.size, appends: state.appends}
}

// HasOwnSave reports whether the stored tree has training state that the task wrote.
func (t *TreeTracker) HasOwnSave() bool {
	return slices.ContainsFunc(t.Index.Entries, func(e savetree.Entry) bool { return bindsRanks(&e) })
}

// Forget removes a dropped entry that the caller has deleted from the directory.
func (t *TreeTracker) Forget(name string) { delete(t.Dropped, name) }
