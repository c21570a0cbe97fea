package checkpoint

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"llmos/transport/savetree"
)

// This file learns from a task's earlier saves which entries form one save.

const (
	burstGap     = 3 * time.Second // writes with shorter pauses between them belong to one save
	maxSeries    = 256             // series in a tracker's history
	eventsKept   = 3               // saves per series in the history
	eventsToJoin = 2               // two series form one save if this many of their latest saves did
)

// saveEvent is one save of one series.
type saveEvent struct {
	Step           int64
	Began, Written int64
	Joined         int64 // see savetree.Entry.Joined
	Entries        int   // the number of entries with this step, such as a file for each local rank
	IsEssential    bool  // the series holds training state or points to it
	IsSave         bool
}

func eventOf(e *savetree.Entry) saveEvent {
	return saveEvent{Step: e.Step, Began: e.Began, Written: e.Written, Joined: e.Joined, Entries: 1, IsSave: e.Kind == savetree.Save}
}

// isWith reports whether two entries of different series were written in the same save.
func (e saveEvent) isWith(other saveEvent) bool {
	if e.Step != savetree.NoStep && other.Step != savetree.NoStep {
		return e.Step == other.Step
	}
	return e.isNear(other) || e.Joined != 0 && e.Joined == other.Joined
}

func (e saveEvent) isNear(other saveEvent) bool {
	return max(e.Began, other.Began)-min(e.Written, other.Written) <= int64(burstGap)
}

// compareWritten orders entries by time. The step breaks ties, because file times are coarse.
func compareWritten(a, b savetree.Entry) int {
	return cmp.Or(compareBool(b.Inherited, a.Inherited), cmp.Compare(a.Written, b.Written), cmp.Compare(a.Step, b.Step), strings.Compare(a.Path, b.Path))
}

// compareBool orders false before true.
func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// areShards reports whether two entries of a series look like shards of one save, such as expert_3.pt
// and expert_4.pt.
func areShards(a, b *savetree.Entry) bool {
	isFile := func(e *savetree.Entry) bool {
		return !e.Files[0].Mode.IsDir() && !e.Announced && !countsSavesRE().MatchString(e.Path)
	}
	return a.Series == b.Series && isFile(a) && isFile(b) && (a.Step == b.Step+1 || b.Step == a.Step+1) && eventOf(a).isNear(eventOf(b))
}

// recordSave adds a stored entry to the history. If isNew is false, the entry replaces an earlier
// version, so the number of entries of its step stays the same.
func (t *TreeTracker) recordSave(e *savetree.Entry, isPointer, isNew bool) {
	if t.precedesLatestSave(e) {
		return
	}
	event, events := eventOf(e), t.History[e.Series]
	event.IsEssential = isPointer || e.Level <= LevelNumberedText
	if last := len(events) - 1; last >= 0 && (events[last].Began == e.Began && e.Series == e.Path || e.Step != savetree.NoStep && events[last].Step == e.Step && e.Series != e.Path) {
		event.Began = min(event.Began, events[last].Began)
		event.Entries = events[last].Entries
		if isNew {
			event.Entries++
		}
		events = events[:last]
	}
	events = append(events, event)
	t.History[e.Series] = events[max(len(events)-eventsKept, 0):]
	if len(t.History) <= maxSeries {
		return
	}
	oldest := e.Series
	for series := range t.History {
		if t.lastEvent(series).Written < t.lastEvent(oldest).Written {
			oldest = series
		}
	}
	delete(t.History, oldest)
}

// precedesLatestSave reports whether an entry belongs to an older save than the latest recorded save of
// its series. Such an entry is stored when an omitted save returns to the tree, or when the task adds a
// file to an old save. The entry does not predict the next save.
func (t *TreeTracker) precedesLatestSave(e *savetree.Entry) bool {
	if e.Series == e.Path || len(t.History[e.Series]) == 0 {
		return false
	}
	latest := t.lastEvent(e.Series)
	return e.Step != latest.Step && cmp.Or(cmp.Compare(e.Written, latest.Written), cmp.Compare(e.Step, latest.Step)) < 0
}

func (t *TreeTracker) lastEvent(series string) saveEvent {
	events := t.History[series]
	return events[len(events)-1]
}

// earlierEvents returns the saves of an entry's series without the save that the entry belongs to.
func (t *TreeTracker) earlierEvents(e *savetree.Entry) []saveEvent {
	events := t.History[e.Series]
	if last := len(events) - 1; last >= 0 && (e.Series == e.Path && events[last].Began == e.Began || e.Series != e.Path && events[last].Step == e.Step) {
		return events[:last]
	}
	return events
}

// dueCompanions returns the series that accompanied the latest saves of an entry's series, and have
// not been stored again since.
func (t *TreeTracker) dueCompanions(e *savetree.Entry) (due []string) {
	own := t.earlierEvents(e)
	own = own[max(len(own)-eventsToJoin, 0):]
	if len(own) == 0 {
		return nil
	}
	for series, events := range t.History {
		if series == e.Series || isBestName(series) || isFinalName(series) || len(events) < len(own) {
			continue
		}
		events = events[len(events)-len(own):]
		if len(own) < eventsToJoin && !events[0].IsEssential {
			continue
		}
		if slices.EqualFunc(own, events, saveEvent.isWith) {
			due = append(due, series)
		}
	}
	return due
}

// joinCompanions marks the entries that were expected together as one save, so that a long pause
// within this save does not separate their series.
func (t *TreeTracker) joinCompanions(items []*treeItem) {
	began := map[string]int64{} // of the latest entry of each series
	for _, it := range items {
		if it.Kind != savetree.Log && it.changed.Files > 0 {
			began[it.Series] = max(began[it.Series], it.Began)
		}
	}
	for _, it := range items {
		if it.extends() {
			it.Joined = it.stored.Joined
			continue
		}
		if it.Began != began[it.Series] {
			continue
		}
		for _, series := range t.dueCompanions(&it.Entry) {
			if other, found := began[series]; found {
				it.Joined = min(cmp.Or(it.Joined, it.Began), other)
			}
		}
	}
}

// isPointer reports whether the text of the side file e names a stored save.
func (t *TreeTracker) isPointer(e *savetree.Entry, text []byte) bool {
	return e.Kind == savetree.Side && len(text) > 0 && slices.ContainsFunc(t.Index.Entries, func(other savetree.Entry) bool {
		return other.Kind == savetree.Save && namesEntry(text, &other)
	})
}
