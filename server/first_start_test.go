package server

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"llmos/proto/fault"
	"llmos/server/keyring"
	"llmos/server/raftstore"
	"llmos/transport/datadir"
)

// TestServerDoesNotStartAfterLosingRaftState deletes a member's Raft directory. Without its log and
// vote, the server could vote twice in one term. If --bootstrap is still set, it would also create
// a second cluster with the same name.
func TestServerDoesNotStartAfterLosingRaftState(t *testing.T) {
	s := startSingleServer(t)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	cfg := s.cfg
	dir := filepath.Join(cfg.DataDir, "raft")
	for _, lost := range []string{filepath.Join(dir, raftstore.DBFile), dir} {
		if err := os.RemoveAll(lost); err != nil {
			t.Fatal(err)
		}
		for _, cfg.Bootstrap = range []bool{true, false} {
			again, err := New(context.Background(), cfg)
			if err == nil {
				t.Fatalf("New() succeeded without the Raft state, want an error (Close() returned %v)", again.Close())
			}
			if f := fault.From(err); !strings.Contains(f.Error(), "Raft state") || f.Fault.Hint == "" {
				t.Errorf("New() returned %q, want an error about the Raft state with a hint", f.Error())
			}
		}
	}
}

// TestInterruptedBootstrapCompletesOnRestart interrupts the first start before and between the two
// writes of Raft's initial configuration. The next start must complete it, with or without
// --bootstrap.
func TestInterruptedBootstrapCompletesOnRestart(t *testing.T) {
	for name, leave := range map[string]func(dir string) error{
		"nothing":  func(string) error { return nil },
		"a folder": func(dir string) error { return os.Mkdir(dir, 0o700) },
		"a term without an entry": func(dir string) error {
			if err := os.Mkdir(dir, 0o700); err != nil {
				return err
			}
			store, err := raftboltdb.NewBoltStore(filepath.Join(dir, raftstore.DBFile))
			if err != nil {
				return err
			}
			if err := store.SetUint64([]byte("CurrentTerm"), 1); err != nil {
				return err
			}
			return store.Close()
		},
	} {
		for _, again := range []bool{true, false} {
			cfg := bootstrapDataDir(t)
			cfg.Timing, cfg.Bootstrap = FastTiming(), again
			if err := leave(filepath.Join(cfg.DataDir, "raft")); err != nil {
				t.Fatalf("%s: simulating the interrupted bootstrap failed: %v", name, err)
			}
			s := startServer(t, cfg)
			if _, err := os.Stat(filepath.Join(cfg.DataDir, firstStartFile)); err == nil {
				t.Errorf("%s: %s still exists after the restart, want it removed", name, firstStartFile)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestOpenDataDirErrorNamesMissingFile(t *testing.T) {
	for _, name := range []string{keyring.CAKeyFile, datadir.GossipKeyFile, taskSecretFile, datadir.TLSDir} {
		cfg := bootstrapDataDir(t)
		if err := os.RemoveAll(filepath.Join(cfg.DataDir, name)); err != nil {
			t.Fatal(err)
		}
		_, err := openDataDir(context.Background(), cfg)
		f := fault.From(err)
		if err == nil || !strings.Contains(f.Error(), name) || !strings.Contains(f.Fault.Hint, "join the cluster again") {
			t.Errorf("openDataDir() without %s returned %q with hint %q, want the file name and a hint to join the cluster again", name, f.Error(), f.Fault.Hint)
		}
	}
}
