package checkpoint

import (
	"slices"

	"llmos/transport/savetree"
)

// This file recognizes an old save that a scan finds as a new entry: the task has renamed it, has copied it
// with its times, or has changed it after the retention rule dropped it. Such a save must not become the
// one from which the job resumes.

// saveAge holds the fields that order an entry among the saves.
type saveAge struct {
	Began, Written      int64
	Inherited, OtherJob bool
}

func ageOf(e *savetree.Entry) saveAge {
	return saveAge{Began: e.Began, Written: e.Written, Inherited: e.Inherited, OtherJob: e.OtherJob}
}

func (a saveAge) applyTo(e *savetree.Entry) {
	e.Began = a.Began
	e.Written = a.Written
	e.Inherited = a.Inherited
	e.OtherJob = a.OtherJob
}

// fileStamp identifies the data of a file across a rename, or a copy that keeps the time.
type fileStamp struct{ size, modified int64 }

// keepAgeOfOldSave gives a new entry the age of the old save that it consists of, if there is one.
func (t *TreeTracker) keepAgeOfOldSave(s *TreeScan, it *treeItem) {
	if it.stored != nil || it.Kind != savetree.Save || it.announcement != nil {
		return
	}
	if age, wasDropped := t.Returned[it.Path]; wasDropped {
		isOld := func(f savetree.File) bool { return f.Mode.IsRegular() && f.Modified <= age.Written }
		if slices.ContainsFunc(it.Files, isOld) && !it.probe.Overwriting {
			age.applyTo(&it.Entry)
		}
		return
	}
	if t.RestoredFiles == 0 {
		return
	}
	if s.restored == nil {
		s.restored = t.indexEarlierFiles()
	}
	var age saveAge
	for _, f := range it.Files {
		if !f.Mode.IsRegular() {
			continue
		}
		if age = s.restored[fileStamp{f.Size, f.Modified}]; !age.Inherited {
			return
		}
	}
	if age.Inherited {
		age.applyTo(&it.Entry)
		it.Renamed = true
	}
}

// indexEarlierFiles returns the ages of the files that the directory had before the task started.
func (t *TreeTracker) indexEarlierFiles() map[fileStamp]saveAge {
	files := map[fileStamp]saveAge{}
	primary := t.storedEntry(t.Index.Primary)
	for _, id := range t.Foreign {
		files[fileStamp{id.Size, id.Modified}] = saveAge{Began: id.Modified, Written: id.Modified, Inherited: true, OtherJob: primary != nil && primary.OtherJob}
	}
	add := func(e *savetree.Entry) {
		for _, f := range e.Files {
			if e.Inherited && e.Kind == savetree.Save && f.Mode.IsRegular() {
				files[fileStamp{f.Size, f.Modified}] = ageOf(e)
			}
		}
	}
	for i := range t.Index.Entries {
		add(&t.Index.Entries[i])
	}
	for _, dropped := range t.Dropped {
		if dropped.Restored != nil {
			add(dropped.Restored)
		}
	}
	return files
}
