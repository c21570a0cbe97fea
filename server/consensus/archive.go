package consensus

import (
	"log/slog"
	"path/filepath"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/server/archive"
	"llmos/server/raftstore"
)

// openArchive opens the archive in dir, the Raft directory, and configures the state machine to
// write finished jobs to the archive.
func openArchive(dir string, p *raftstore.WriteGuard, machine *fsm.FSM, log *slog.Logger) (*archive.Archive, error) {
	a, err := archive.Open(filepath.Join(dir, archive.DBFile), archive.DefaultRetention, archive.LogDamage(log))
	if err == nil {
		err = archive.RemoveTempExports(dir)
	}
	if err != nil {
		return nil, raftstore.DiskWriteError(dir, "opening the job archive", err)
	}
	machine.SetArchiver(func(index uint64, ended []state.ArchivedJob) error {
		return p.Write("archiving finished jobs", func() error { return a.AddFinishedJobs(index, ended) })
	})
	return a, nil
}
