package backup

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"llmos/fsm/state"
	"llmos/test/harness/objstoretest"
	"llmos/transport/objstore"
)

// TestBackupsReachStoreAfterItBecomesAvailable runs on a fake clock, so the waits take no time.
func TestBackupsReachStoreAfterItBecomesAvailable(t *testing.T) {
	contents := newTestContents(t)
	synctest.Test(t, func(t *testing.T) {
		store := filepath.Join(t.TempDir(), "store")
		k := NewScheduler(t.TempDir(), func(*state.State) (Contents, error) { return contents, nil }, slog.New(slog.DiscardHandler))
		k.Store = Store{Location: store, ClusterID: "c-1", ServerID: "s-1"}
		go k.Run(t.Context(), func() *state.State { return contents.State })
		advance := func(d time.Duration) { <-time.After(d); synctest.Wait() }

		advance(firstBackupDelay + time.Minute)
		if !k.IsStoreFailing() || k.LastBackupTime().IsZero() {
			t.Fatalf("without the store: IsStoreFailing() = %v and LastBackupTime() = %v, want true and a local backup", k.IsStoreFailing(), k.LastBackupTime())
		}
		if err := os.Mkdir(store, 0o700); err != nil {
			t.Fatal(err)
		}
		advance(retryDelay)
		if k.IsStoreFailing() {
			t.Error("IsStoreFailing() = true after the store became available, want false after a retried upload")
		}
		advance((maxPeriodicBackups + 1) * periodicInterval)
		if stored, _ := filepath.Glob(store + "/@backups/c-1/s-1/*"); len(stored) != maxPeriodicBackups {
			t.Errorf("the store has the backups %q, want %d files", stored, maxPeriodicBackups)
		}
		var got strings.Builder
		name, err := DownloadNewest(t.Context(), store, &got)
		want, _ := os.ReadFile(k.listBackups(periodicPrefix)[maxPeriodicBackups-1])
		if err != nil || got.String() != string(want) || !strings.Contains(name, k.LastBackupTime().Format(timeLayout)) {
			t.Errorf("DownloadNewest() = %s, %v, want the name and content of the newest backup", name, err)
		}

		if err := (Store{store, "c-2", "s-2"}).upload(t.Context(), k.listBackups(periodicPrefix)[:1]); err != nil {
			t.Fatal(err)
		}
		if _, err := DownloadNewest(t.Context(), store, &got); !strings.Contains(fmt.Sprint(err), "several clusters: c-1, c-2") {
			t.Errorf("DownloadNewest() from a store with two clusters returned %v, want an error that lists both clusters", err)
		}
	})
}

func TestBackupsOfUnsortedStoreAreListedInOrder(t *testing.T) {
	objects, err := objstore.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	want := []string{storeBackupsDir + "c-1/s-1/a" + fileSuffix, storeBackupsDir + "c-2/s-1/a" + fileSuffix}
	for _, name := range want {
		if err := objects.Put(t.Context(), name, strings.NewReader(""), 0); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := listBackupObjects(t.Context(), objstoretest.Reversed(objects), storeBackupsDir); err != nil || !slices.Equal(got, want) {
		t.Errorf("listBackupObjects() returned %q, %v, want %q", got, err, want)
	}
}
