package raftrecovery

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/server/archive"
	"llmos/server/raftstore"
	"llmos/transport/datadir"
)

// raftDir is the name of the Raft directory in a server's data directory.
const raftDir = "raft"

// LastLogPosition is the term and index of a server's last log entry. Among several servers, the
// server with the latest position has the most complete history of acknowledged writes.
type LastLogPosition struct{ Term, Index uint64 }

// IsBehind reports whether other is a later position than p.
func (p LastLogPosition) IsBehind(other LastLogPosition) bool {
	return LogPosition(p).Before(LogPosition(other))
}

// String formats the position as term/index, the form that operators copy between servers.
func (p LastLogPosition) String() string { return fmt.Sprintf("%d/%d", p.Term, p.Index) }

// ParseLastLogPosition is the inverse of String.
func ParseLastLogPosition(text string) (p LastLogPosition, err error) {
	var rest string
	if n, _ := fmt.Sscanf(text+" .", "%d/%d %s", &p.Term, &p.Index, &rest); n != 3 || rest != "." {
		return p, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid Raft log position %q", text).Hint("use a position such as 7/1234; to print a server's position, run: llmos server recover --look")
	}
	return p, nil
}

// RaftHistory is the Raft data on the disk of a stopped server.
type RaftHistory struct {
	Last    LastLogPosition
	State   *state.State // with all entries applied, including entries not known to be committed
	Servers map[string]string
}

// ReadRaftHistory reads the Raft data in a data directory. The caller must hold the directory's
// lock.
func ReadRaftHistory(dataDir string) (h *RaftHistory, err error) {
	defer func() {
		if err != nil { // replace the stores' hints, which assume other running servers
			err = fault.From(err).Hint("recover from another surviving server, or restore a backup: llmos server restore")
		}
	}()
	dir := filepath.Join(dataDir, raftDir)
	if _, err := os.Stat(filepath.Join(dir, raftstore.DBFile)); err != nil {
		return nil, datadir.CorruptError(dataDir, "the Raft state", fmt.Errorf("%s is missing", raftstore.DBFile))
	}
	guard := raftstore.NewWriteGuard(dataDir, func(error) {})
	h = &RaftHistory{Servers: map[string]string{}}
	machine := fsm.New()
	snaps, err := raftstore.OpenSnapshots(dir, guard, hclog.NewNullLogger(), func(r io.Reader) error {
		s, err := fsm.ReadSnapshot(r)
		if err == nil {
			machine.Restore(s)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	list, err := snaps.List()
	if err != nil {
		return nil, datadir.CorruptError(dataDir, "the snapshot directory", err)
	}
	if len(list) > 0 {
		h.Last = LastLogPosition{Term: list[0].Term, Index: list[0].Index}
		h.setServers(list[0].Configuration)
	}
	ended, err := archive.Open(filepath.Join(dir, archive.DBFile), archive.DefaultRetention, archive.LogDamage(slog.Default()))
	if err != nil {
		return nil, err
	}
	defer ended.Close()
	machine.SetArchiver(ended.AddFinishedJobs) // for entries that were stored but not yet applied
	logs, _, bolt, err := raftstore.Open(dir, guard, h.Last.Index)
	if err != nil {
		return nil, err
	}
	defer bolt.Close()
	if err := h.replayLog(machine, logs); err != nil {
		return nil, datadir.CorruptError(dataDir, "the Raft log", err)
	}
	h.State = machine.State()
	return h, nil
}

func (h *RaftHistory) setServers(c raft.Configuration) {
	clear(h.Servers)
	for _, s := range c.Servers {
		h.Servers[string(s.ID)] = string(s.Address)
	}
}

// replayLog applies the entries after the snapshot.
func (h *RaftHistory) replayLog(machine *fsm.FSM, logs raft.LogStore) error {
	last, err := logs.LastIndex()
	if err != nil {
		return err
	}
	for i := h.Last.Index + 1; i <= last; i++ {
		var l raft.Log
		if err := logs.GetLog(i, &l); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		h.Last = LastLogPosition{Term: l.Term, Index: l.Index}
		switch l.Type {
		case raft.LogConfiguration:
			h.setServers(raft.DecodeConfiguration(l.Data))
		case raft.LogCommand:
			var entry pb.Entry
			if err := proto.Unmarshal(l.Data, &entry); err != nil {
				return fmt.Errorf("entry %d: %w", i, err)
			}
			machine.Apply(i, &entry)
			if err := machine.Diverged(); err != nil {
				return fmt.Errorf("entry %d: %w", i, err)
			}
		}
	}
	return nil
}

// SoleServer identifies the only server of a recovered cluster.
type SoleServer struct{ ID, Addr string }

// oldRaftDirPath returns where the Raft directory of generation g is kept after a recovery.
func oldRaftDirPath(dataDir string, g compat.Generation) string {
	return filepath.Join(dataDir, fmt.Sprintf("%s.generation-%d", raftDir, g.Number))
}

// UndoInterruptedRecovery restores the Raft directory that an interrupted recovery had renamed. now
// is the generation recorded in the data directory.
func UndoInterruptedRecovery(dataDir string, now compat.Generation) error {
	if _, err := os.Stat(filepath.Join(dataDir, raftDir)); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, g := range []compat.Generation{now, {Number: now.Number - 1}} {
		if err := os.Rename(oldRaftDirPath(dataDir, g), filepath.Join(dataDir, raftDir)); err == nil {
			return atomicfile.SyncDir(dataDir)
		}
	}
	return nil
}

// ReplaceRaftDir creates a Raft directory with state s and self as the only voter. An existing Raft
// directory is renamed and kept. saveGeneration records the new generation. It runs while no Raft
// directory exists, so after a crash a server cannot start with the Raft data of one generation and
// the number of another.
func ReplaceRaftDir(dataDir string, s *state.State, term uint64, self SoleServer, saveGeneration func() error) error {
	dir, fresh := filepath.Join(dataDir, raftDir), filepath.Join(dataDir, raftDir+".new")
	if err := os.RemoveAll(fresh); err != nil {
		return raftstore.DiskWriteError(dataDir, "clearing "+fresh, err)
	}
	if err := createRaftDir(dataDir, fresh, s, term, raft.Server{ID: raft.ServerID(self.ID), Address: raft.ServerAddress(self.Addr)}); err != nil {
		return errors.Join(err, os.RemoveAll(fresh))
	}
	// Both generations share the archive through a hard link. The archive has no jobs of the new
	// generation yet, and an archive that is ahead of the state is harmless.
	if err := os.Link(filepath.Join(dir, archive.DBFile), filepath.Join(fresh, archive.DBFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(raftstore.DiskWriteError(dataDir, "preserving the job archive", err), os.RemoveAll(fresh))
	}
	kept := oldRaftDirPath(dataDir, compat.Generation{Number: compat.ClusterGeneration(s.Cluster()).Number - 1})
	if err := os.Rename(dir, kept); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return raftstore.DiskWriteError(dataDir, "renaming the old Raft directory", err)
	}
	if err := saveGeneration(); err != nil {
		return err
	}
	if err := os.Rename(fresh, dir); err != nil {
		return raftstore.DiskWriteError(dataDir, "activating the new Raft directory", err)
	}
	return atomicfile.SyncDir(dataDir)
}

func createRaftDir(dataDir, dir string, s *state.State, term uint64, self raft.Server) (err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return raftstore.DiskWriteError(dataDir, "creating the Raft directory", err)
	}
	guard := raftstore.NewWriteGuard(dataDir, func(error) {})
	snaps, err := raftstore.OpenSnapshots(dir, guard, hclog.NewNullLogger(), func(io.Reader) error { return nil })
	if err != nil {
		return err
	}
	_, encoder := raft.NewInmemTransport(self.Address) // encodes addresses like any other transport
	sink, err := snaps.Create(raft.SnapshotVersionMax, s.Index(), term, raft.Configuration{Servers: []raft.Server{self}}, s.Index(), encoder)
	if err != nil {
		return err
	}
	if err := fsm.WriteSnapshot(sink, s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return err
	}
	_, stable, bolt, err := raftstore.Open(dir, guard, s.Index())
	if err != nil {
		return err
	}
	return errors.Join(stable.SetUint64([]byte("CurrentTerm"), term), bolt.Close())
}
