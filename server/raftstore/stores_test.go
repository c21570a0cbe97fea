package raftstore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// failingLogStore is a log store whose writes fail while err is set.
type failingLogStore struct {
	*raft.InmemStore
	err    error
	writes int
}

func (f *failingLogStore) StoreLogs(l []*raft.Log) error {
	f.writes++
	if f.err != nil {
		return f.err
	}
	return f.InmemStore.StoreLogs(l)
}

func newTestWriteGuard(t *testing.T) (*WriteGuard, *[]error) {
	var fatalErrors []error
	return &WriteGuard{dir: "/data", fatal: func(err error) { fatalErrors = append(fatalErrors, err) }}, &fatalErrors
}

func TestLogStoreRejectsWritesAfterFirstFailure(t *testing.T) {
	p, fatalErrors := newTestWriteGuard(t)
	under := &failingLogStore{InmemStore: raft.NewInmemStore()}
	logs := &LogStore{LogStore: under, guard: p}
	if err := logs.StoreLog(&raft.Log{Index: 1, Data: []byte("a")}); err != nil {
		t.Fatal(err)
	}
	under.err = fmt.Errorf("write raft.db: %w", syscall.ENOSPC)
	for range 2 {
		if err := logs.StoreLog(&raft.Log{Index: 2}); err == nil {
			t.Fatal("StoreLog() on a full disk succeeded, want an error")
		}
		under.err = nil // The disk works again, but its content is unknown.
	}
	if under.writes != 2 {
		t.Errorf("%d writes reached the underlying store, want 2 and none after the failure", under.writes)
	}
	if err := logs.DeleteRange(1, 1); err == nil {
		t.Error("DeleteRange() after a failed write succeeded, want an error")
	}
	if len(*fatalErrors) != 1 {
		t.Fatalf("the write guard reported %d fatal errors, want 1: %v", len(*fatalErrors), *fatalErrors)
	}
	text := (*fatalErrors)[0].Error()
	for _, want := range []string{"/data", "disk is full", "free space"} {
		if !strings.Contains(text, want) {
			t.Errorf("fatal error = %q, want it to contain %q", text, want)
		}
	}
	if strings.Contains(text, "\n") {
		t.Errorf("fatal error = %q, want a single line", text)
	}
}

func TestLogStoreRejectsCorruptEntry(t *testing.T) {
	p, fatalErrors := newTestWriteGuard(t)
	under := raft.NewInmemStore()
	logs := &LogStore{LogStore: under, guard: p}
	want := &raft.Log{Index: 7, Term: 3, Type: raft.LogCommand, Data: []byte("payload")}
	if err := logs.StoreLogs([]*raft.Log{want}); err != nil {
		t.Fatal(err)
	}
	if want.Extensions != nil {
		t.Error("StoreLogs() set Extensions on the caller's entry, want the entry unchanged")
	}
	var got raft.Log
	if err := logs.GetLog(7, &got); err != nil || string(got.Data) != "payload" || got.Extensions != nil {
		t.Fatalf("GetLog() = %+v, %v, want the stored payload without extensions", got, err)
	}
	for name, corrupt := range map[string]func(*raft.Log){
		"data": func(l *raft.Log) { l.Data = []byte("Payload") },
		"term": func(l *raft.Log) { l.Term++ },
		"type": func(l *raft.Log) { l.Type = raft.LogNoop },
		"sum":  func(l *raft.Log) { l.Extensions = nil },
	} {
		var l raft.Log
		_ = under.GetLog(7, &l)
		corrupt(&l)
		_ = under.StoreLog(&l)
		before := len(*fatalErrors)
		if err := logs.GetLog(7, &got); err == nil || len(*fatalErrors) != before+1 {
			t.Errorf("%s: GetLog() of a corrupt entry returned %v, want an error and a fatal report", name, err)
		}
		_ = logs.StoreLogs([]*raft.Log{want})
	}
}

// TestVoteIsStoredAtomically simulates a crash between Raft's writes of the vote's term and of its
// candidate.
func TestVoteIsStoredAtomically(t *testing.T) {
	p, _ := newTestWriteGuard(t)
	under := raft.NewInmemStore()
	open := func() *StableStore { return &StableStore{StableStore: under, guard: p} }
	vote := func(s *StableStore) string {
		term, err := s.GetUint64([]byte(keyVoteTerm))
		cand, err2 := s.Get([]byte(keyVoteCandidate))
		if err != nil || err2 != nil {
			if err.Error() != "not found" || err2.Error() != "not found" {
				t.Fatalf("reading the vote's term and candidate returned %v and %v, want both found or both \"not found\"", err, err2)
			}
			return "none"
		}
		return fmt.Sprintf("%d %s", term, cand)
	}
	s := open()
	if got := vote(s); got != "none" {
		t.Fatalf("vote in an empty store = %q, want none", got)
	}
	_ = s.SetUint64([]byte(keyVoteTerm), 4)
	_ = s.Set([]byte(keyVoteCandidate), []byte("a"))
	_ = s.SetUint64([]byte(keyVoteTerm), 5) // The process crashes after this write.
	if got := vote(open()); got != "4 a" {
		t.Fatalf("vote after a crash between the two writes = %q, want the previous vote \"4 a\"", got)
	}
	s = open()
	_ = s.SetUint64([]byte(keyVoteTerm), 5)
	_ = s.Set([]byte(keyVoteCandidate), []byte("b"))
	if got := vote(open()); got != "5 b" {
		t.Fatalf("vote after both writes = %q, want \"5 b\"", got)
	}
	_ = s.SetUint64([]byte("CurrentTerm"), 9)
	if term, err := open().GetUint64([]byte("CurrentTerm")); err != nil || term != 9 {
		t.Fatalf("GetUint64(CurrentTerm) = %d, %v, want 9", term, err)
	}
}

func TestBoltDBSyncsDataButNotFreelist(t *testing.T) {
	p, _ := newTestWriteGuard(t)
	_, _, bolt, err := Open(t.TempDir(), p, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer bolt.Close()
	if o := boltOptions(false); !o.NoFreelistSync || o.FreelistType != bbolt.FreelistMapType || o.NoSync {
		t.Errorf("boltOptions() = %+v, want data synced and an unsynced map freelist", o)
	}
}

func writeSampleDatabase(t *testing.T, dir string) {
	t.Helper()
	p, _ := newTestWriteGuard(t)
	logs, stable, bolt, err := Open(dir, p, 0)
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= 300; i++ {
		if i == 1 || i%50 == 0 {
			if err := stable.SetUint64([]byte("CurrentTerm"), i); err != nil {
				t.Fatal(err)
			}
		}
	}
	var all []*raft.Log
	for i := uint64(1); i <= 300; i++ {
		all = append(all, &raft.Log{Index: i, Term: 1, Type: raft.LogCommand, Data: []byte(strings.Repeat("x", 200))})
	}
	if err := logs.StoreLogs(all); err != nil {
		t.Fatal(err)
	}
	if err := bolt.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestCorruptBoltFileReturnsErrorWithoutPanic(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"truncated to half":  func(b []byte) []byte { return b[:len(b)/2] },
		"truncated to pages": func(b []byte) []byte { return b[:4*os.Getpagesize()] },
		"no bolt file":       func(b []byte) []byte { return []byte(strings.Repeat("nonsense ", 4000)) },
		"zeroed behind":      func(b []byte) []byte { clear(b[2*os.Getpagesize():]); return b },
		"garbage behind": func(b []byte) []byte {
			for i := 2 * os.Getpagesize(); i < len(b); i++ {
				b[i] = 0xa5
			}
			return b
		},
		"one bit of an entry": func(b []byte) []byte {
			at := strings.Index(string(b), "xxxxxxxxxxxxxxxx")
			b[at+3] ^= 4
			return b
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeSampleDatabase(t, dir)
			path := filepath.Join(dir, DBFile)
			content, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, damage(content), 0o600); err != nil {
				t.Fatal(err)
			}
			p, _ := newTestWriteGuard(t)
			_, _, bolt, err := Open(dir, p, 0)
			if err == nil {
				bolt.Close()
				t.Fatal("Open() of a corrupt database succeeded, want an error")
			}
			if f := fault.From(err); f.Fault.Hint == "" || !strings.Contains(f.Error(), "join the cluster again with a new token") || strings.Contains(f.Error(), "\n") {
				t.Errorf("Open() of a corrupt database returned %q, want one line with a hint to join the cluster again", f.Error())
			}
		})
	}
}

func TestMissingLogEntriesAreReportedAsCorruption(t *testing.T) {
	dir := t.TempDir()
	writeSampleDatabase(t, dir)
	p, _ := newTestWriteGuard(t)
	logs, _, bolt, err := Open(dir, p, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := logs.DeleteRange(1, 100); err != nil {
		t.Fatal(err)
	}
	bolt.Close()
	for snapshot, ok := range map[uint64]bool{100: true, 150: true, 99: false, 0: false} {
		_, _, bolt, err := Open(dir, p, snapshot)
		if (err == nil) != ok {
			t.Errorf("Open() with a snapshot at index %d and a log from 101 returned %v, want success = %v", snapshot, err, ok)
		}
		if err == nil {
			bolt.Close()
		}
	}
}

func TestSnapshotStoreDetectsCorruptAndPartialFiles(t *testing.T) {
	dir := t.TempDir()
	p, fatalErrors := newTestWriteGuard(t)
	good := func(io.Reader) error { return nil }
	store, err := OpenSnapshots(dir, p, hclog.NewNullLogger(), good)
	if err != nil {
		t.Fatal(err)
	}
	sink, err := store.Create(1, 10, 2, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := sink.Write([]byte("the state")); err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
	left := filepath.Join(dir, SnapshotsDir, "2-20-1.tmp")
	if err := os.MkdirAll(left, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenSnapshots(dir, p, hclog.NewNullLogger(), good); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(left); !errors.Is(err, os.ErrNotExist) {
		t.Error("OpenSnapshots() kept an unfinished snapshot, want it removed")
	}
	bad := func(io.Reader) error { panic("checksum") }
	if _, err := OpenSnapshots(dir, p, hclog.NewNullLogger(), bad); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INTERNAL || !strings.Contains(err.Error(), "corrupt") {
		t.Errorf("OpenSnapshots() with a panicking verifier returned %v, want an INTERNAL \"corrupt\" error", err)
	}
	state := filepath.Join(dir, SnapshotsDir, sink.ID(), "state.bin")
	if err := os.WriteFile(state, []byte("another state"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenSnapshots(dir, p, hclog.NewNullLogger(), good); err == nil || !strings.Contains(err.Error(), "corrupt") {
		t.Errorf("OpenSnapshots() with a modified snapshot returned %v, want a \"corrupt\" error", err)
	}
	if len(*fatalErrors) != 0 {
		t.Errorf("OpenSnapshots() reported the fatal errors %v, want none", *fatalErrors)
	}
}
