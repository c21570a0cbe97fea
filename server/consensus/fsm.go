package consensus

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/audit"
	"llmos/server/raftstore"
)

// fsmAdapter implements raft.FSM for the state machine. After an entry fails to apply, the adapter
// applies no more entries and the server stops, because skipping an entry would corrupt the state.
type fsmAdapter struct {
	fsm                *fsm.FSM
	audit              *audit.Log
	beforeVersionRaise func(version uint32) error // called before the state version increases; an error stops the server
	fatal              func(error)
	halted             atomic.Bool
	snapshots          raftstore.SnapshotCache
	trigger            raftstore.SnapshotTrigger
	requestSnapshot    func() // starts a snapshot without waiting
}

// Apply applies a committed entry and returns a []*pb.Result, or nil if the adapter has halted.
func (a *fsmAdapter) Apply(l *raft.Log) any {
	if a.halted.Load() {
		return nil
	}
	results, err := a.decodeAndApply(l)
	if err != nil {
		a.halted.Store(true)
		a.fatal(err)
		return nil
	}
	if a.trigger.RecordEntry(len(l.Data)) {
		a.requestSnapshot()
	}
	return results
}

func (a *fsmAdapter) decodeAndApply(l *raft.Log) (results []*pb.Result, err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "failed to apply Raft log entry %d because of a bug in llmos: %v", l.Index, r).
				Hint("keep the data directory and report this bug; the server stops so that its state does not diverge from the other servers")
		}
	}()
	var entry pb.Entry
	if err := proto.Unmarshal(l.Data, &entry); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot decode Raft log entry %d: %w", l.Index, err).
			Hint("if this server runs an older llmos version than the other servers, upgrade this server; no data is lost")
	}
	if err := a.notifyVersionRaise(fsm.RequiredStateVersion(&entry)); err != nil {
		return nil, err
	}
	if field, ok := findUnknownCommand(&entry); ok {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "Raft log entry %d contains a command that this llmos version does not support (field %d)", l.Index, field).
			Hint("upgrade this server to the same llmos version as the other servers; no data is lost")
	}
	results = a.fsm.Apply(l.Index, &entry)
	if err := a.fsm.Diverged(); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "this server's state differs from the leader's state: %w", err).
			Hint("move the data directory elsewhere, keep the directory for a bug report, and rejoin with a token")
	}
	a.audit.RecordApplied(l.Index, &entry, results, len(l.Data))
	return results, nil
}

// notifyVersionRaise calls beforeVersionRaise if version is newer than the current state version.
// It must run before data of that version is applied.
func (a *fsmAdapter) notifyVersionRaise(version uint32) error {
	if version <= a.fsm.State().Cluster().GetStateVersion() {
		return nil
	}
	return a.beforeVersionRaise(version)
}

// findUnknownCommand looks for a command from a newer binary, which decodes with a nil Op. It
// returns the command's protobuf field number.
func findUnknownCommand(e *pb.Entry) (field int, ok bool) {
	for _, c := range e.Commands {
		if c.Op != nil {
			continue
		}
		num, _, _ := protowire.ConsumeTag(c.ProtoReflect().GetUnknown()) // negative if there is no unknown field
		return max(int(num), 0), true
	}
	return 0, false
}

// Snapshot captures the current immutable state. Entries continue to be applied while Persist
// writes the snapshot.
func (a *fsmAdapter) Snapshot() (raft.FSMSnapshot, error) {
	if a.halted.Load() {
		return nil, fmt.Errorf("this server has stopped applying Raft log entries")
	}
	return &stateSnapshot{a.fsm.State(), a.audit, &a.trigger}, nil
}

// Restore replaces the state with the state in a snapshot.
func (a *fsmAdapter) Restore(r io.ReadCloser) error {
	defer r.Close()
	s, err := a.snapshots.ReadState(r)
	if err == nil {
		err = a.notifyVersionRaise(s.Cluster().GetStateVersion())
	} else if errors.Is(err, fsm.ErrOutdated) {
		err = raftstore.NewerSnapshotError(err)
	} else {
		err = fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot restore a Raft snapshot: %w", err).
			Hint("move the data directory elsewhere and rejoin with a token; the other servers have the cluster's data")
	}
	if err != nil {
		a.halted.Store(true)
		a.fatal(err)
		return err
	}
	a.fsm.Restore(s)
	a.audit.RecordSnapshotRestore(s.Index())
	return nil
}

type stateSnapshot struct {
	state   *state.State
	audit   *audit.Log
	trigger *raftstore.SnapshotTrigger
}

// Persist writes the snapshot.
func (s *stateSnapshot) Persist(sink raft.SnapshotSink) error {
	s.audit.Flush() // Raft may delete the audited entries after the snapshot
	if err := fsm.WriteSnapshot(s.trigger.TrackSnapshot(sink), s.state); err != nil {
		sink.Cancel()
		return fmt.Errorf("cannot write the Raft snapshot: %w", err)
	}
	return sink.Close()
}

// Release does nothing, because the state is immutable and shared.
func (s *stateSnapshot) Release() {}
