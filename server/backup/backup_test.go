package backup

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// newTestContents returns the backup contents of a small cluster, with an additional part that
// spans several chunks.
func newTestContents(t *testing.T) Contents {
	t.Helper()
	m := fsm.New()
	for i, c := range []*pb.Command{
		{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", Name: "llmos", StateVersion: fsm.StateVersion}}}},
		{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: &pb.JobSpec{Name: "a", Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}}}}},
	} {
		if r := m.Apply(uint64(i+1), &pb.Entry{TimeMs: 1, Commands: []*pb.Command{c}}); r[0].Fault != nil {
			t.Fatalf("Apply() of a setup command failed: %v", r[0].Fault)
		}
	}
	return Contents{State: m.State(), Servers: []ServerRecord{{ID: "s-1", Addr: "10.0.0.1:7300"}},
		Keys: ClusterKeys{CAKey: []byte("ca"), TaskSecret: bytes.Repeat([]byte{7}, 32)},
		ExtraParts: []Part{{Name: "ended", Write: func(w io.Writer) error {
			for range 3 {
				if _, err := w.Write(bytes.Repeat([]byte("x"), 700<<10)); err != nil {
					return err
				}
			}
			return nil
		}}}}
}

func saveBackup(t *testing.T, s Contents) (path string, f *File) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "backup")
	f, err := SaveAndVerify(path, false, s.Write)
	if err != nil {
		t.Fatal(err)
	}
	return path, f
}

func TestBackupIsReadBackUnchanged(t *testing.T) {
	s := newTestContents(t)
	path, f := saveBackup(t, s)
	got, err := f.ReadState()
	if err != nil || got.Hash() != s.State.Hash() || got.Index() != s.State.Index() {
		t.Fatalf("ReadState() = %v, %v, want the hash and index of the saved state", got, err)
	}
	if err := f.ReadPart("ended", func(r io.Reader) error {
		b, err := io.ReadAll(r)
		if len(b) != 3*700<<10 {
			t.Errorf("ReadPart() returned %d bytes of a multi-chunk part, want %d", len(b), 3*700<<10)
		}
		return err
	}); err != nil {
		t.Error(err)
	}
	key, err := DeriveRecoveryKey(s.Keys.TaskSecret, 0)
	if err != nil {
		t.Fatal(err)
	}
	if keys, err := f.DecryptKeys(" " + strings.ToUpper(key) + "\n"); err != nil || !bytes.Equal(keys.CAKey, s.Keys.CAKey) {
		t.Errorf("DecryptKeys() = %v, %v, want the saved CA key", keys, err)
	}
	next, _ := DeriveRecoveryKey(s.Keys.TaskSecret, 1)
	if _, err := f.DecryptKeys(next); err == nil || !strings.Contains(err.Error(), "wrong recovery key") {
		t.Errorf("DecryptKeys() with another key returned %v, want a \"wrong recovery key\" error", err)
	}
	if _, err := SaveAndVerify(path, false, s.Write); err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("SaveAndVerify() over an existing backup returned %v, want an \"already exists\" error", err)
	}
}

// TestCorruptBackupIsDetected truncates or modifies a backup file at random offsets.
func TestCorruptBackupIsDetected(t *testing.T) {
	path, _ := saveBackup(t, newTestContents(t))
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	rapid.Check(t, func(r *rapid.T) {
		damaged := bytes.Clone(whole)
		if at := rapid.IntRange(0, len(whole)-1).Draw(r, "at"); rapid.Bool().Draw(r, "cut") {
			damaged = damaged[:at]
		} else {
			damaged[at] ^= 1 << rapid.IntRange(0, 7).Draw(r, "bit")
		}
		if err := os.WriteFile(path, damaged, 0o600); err != nil {
			r.Fatal(err)
		}
		if _, err := Open(path); err == nil {
			r.Fatal("Open() succeeded on a corrupt backup, want an error")
		}
	})
}

// TestPeriodicBackupPrunesOldBackups writes more than maxPeriodicBackups backups, and checks how
// many remain and when the next backup is due.
func TestPeriodicBackupPrunesOldBackups(t *testing.T) {
	s := newTestContents(t)
	k := NewScheduler(t.TempDir(), func(*state.State) (Contents, error) { return s, nil }, slog.New(slog.DiscardHandler))
	if newest := k.LastBackupTime(); !newest.IsZero() {
		t.Errorf("LastBackupTime() of an empty directory = %s, want the zero time", newest)
	}
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range maxPeriodicBackups + 3 {
		at := start.Add(time.Duration(i) * periodicInterval)
		k.writeAndPrune(t.Context(), periodicPrefix+at.Format(timeLayout), s.State, periodicPrefix, maxPeriodicBackups)
		if due := k.nextBackupTime(at.Add(time.Minute)); !due.Equal(at.Add(periodicInterval)) {
			t.Errorf("nextBackupTime() after a backup at %s = %s, want %s later", at, due, periodicInterval)
		}
		if newest := k.LastBackupTime(); !newest.Equal(at) {
			t.Errorf("LastBackupTime() = %s, want %s", newest, at)
		}
	}
	files := k.listBackups(periodicPrefix)
	if len(files) != maxPeriodicBackups || !strings.Contains(files[0], start.Add(3*periodicInterval).Format(timeLayout)) {
		t.Errorf("listBackups() returned %d files starting with %v, want the newest %d", len(files), files[0], maxPeriodicBackups)
	}
}
