package restore

import (
	"cmp"
	"path"
	"slices"
	"syscall"
	"time"

	"llmos/transport/savetree"
)

// This file gives restored files their times. Scripts find their latest save by its modification time or
// its change time. Only the kernel sets a change time, so the restore touches the saves in their order.

const (
	// maxOrderedSaves limits the saves that get a change time of their own. Older saves share one.
	maxOrderedSaves = 64
	// maxOrderingTime limits the waits on a file system whose clock ticks only once a second.
	maxOrderingTime = 5 * time.Second
	clockPollDelay  = time.Millisecond
)

// setTimes sets the modification times of a restored tree, oldest save first.
func (r *treeRestore) setTimes(tree *savetree.Index) {
	deadline := time.Now().Add(maxOrderingTime)
	var previous int64
	for _, save := range groupBySave(tree) {
		if previous != 0 {
			r.waitForClock(previous, deadline)
		}
		for _, e := range save {
			r.touchEntry(e)
		}
		previous = r.readClock()
	}
}

// groupBySave returns the entries in the order of their last changes. Neighbors with the same step form
// one group.
func groupBySave(tree *savetree.Index) (saves [][]*savetree.Entry) {
	changed := make(map[*savetree.Entry]int64, len(tree.Entries))
	entries := make([]*savetree.Entry, len(tree.Entries))
	for i := range tree.Entries {
		e := &tree.Entries[i]
		entries[i] = e
		changed[e] = e.Written
		if len(e.Files) > 0 && e.Step == savetree.NoStep { // for example, a save that was renamed to best
			changed[e] = max(e.Written, e.Files[0].Changed)
		}
	}
	slices.SortFunc(entries, func(a, b *savetree.Entry) int {
		return cmp.Or(cmp.Compare(changed[a], changed[b]), cmp.Compare(a.Step, b.Step))
	})
	for i, e := range entries {
		if i == 0 || e.Step == savetree.NoStep || e.Step != entries[i-1].Step {
			saves = append(saves, nil)
		}
		saves[len(saves)-1] = append(saves[len(saves)-1], e)
	}
	if older := len(saves) - maxOrderedSaves; older > 0 {
		saves = slices.Insert(saves[older:], 0, slices.Concat(saves[:older]...))
	}
	return saves
}

// touchEntry sets the times of an entry's files. An on-demand file inside a save already has its original
// time as its change time. An error leaves a file as it is, because another user may own the file.
func (r *treeRestore) touchEntry(e *savetree.Entry) {
	for _, f := range e.Files {
		keepsTime := !r.isLasting && r.tree.onDemand[f.Path] && f.Path != e.Path
		isOwnLog := r.isLasting && e.Kind == savetree.Log && !f.Mode.IsDir() // the directory may have a longer log
		if !keepsTime && !isOwnLog {
			_ = r.dir.Root.SetModified(path.Join(r.dir.Path, f.Path), f.Modified)
		}
	}
}

// readClock returns the file system's current time, or 0 if the task cannot touch its directory.
func (r *treeRestore) readClock() int64 {
	info, err := r.dir.Root.Stat(r.dir.Path)
	if err != nil || r.dir.Root.SetModified(r.dir.Path+"/.", info.ModTime().UnixNano()) != nil {
		return 0
	}
	if info, err = r.dir.Root.Stat(r.dir.Path); err != nil {
		return 0
	}
	return info.Sys().(*syscall.Stat_t).Ctim.Nano()
}

// waitForClock waits until the file system's time is clearly after the given time. Python reads a time as a
// float, which has no nanoseconds.
func (r *treeRestore) waitForClock(after int64, deadline time.Time) {
	for time.Now().Before(deadline) {
		if now := r.readClock(); now == 0 || now > after+int64(time.Microsecond) {
			return
		}
		time.Sleep(clockPollDelay)
	}
}
