package batch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"llmos/server/gateway/openai"
	"llmos/test/harness/wait"
)

func newTestServer(t *testing.T) *Server {
	t.Helper()
	d := NewServer(ServerConfig{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	d.hasDiskSpace = func() bool { return true } // Ignore the free disk space of the test machine.
	return d
}

// uploadFile uploads a file of n bytes.
func uploadFile(d *Server, owner string, n int) error {
	text := "--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"../in\"\r\n\r\n" + strings.Repeat("a", n) +
		"\r\n--x\r\nContent-Disposition: form-data; name=\"purpose\"\r\n\r\nbatch\r\n--x--\r\n"
	r := httptest.NewRequest(http.MethodPost, "/v1/files", strings.NewReader(text))
	r.Header.Set("Content-Type", "multipart/form-data; boundary=x")
	return d.routeRequest(httptest.NewRecorder(), r, owner)
}

// TestFileStorageLimitsApplyPerAPIKey checks that rejected uploads do not count toward the quota,
// and that one key's files do not use another key's quota.
func TestFileStorageLimitsApplyPerAPIKey(t *testing.T) {
	d := newTestServer(t)
	d.limits = storageLimits{fileBytes: 100, bytesPerKey: 250, filesPerKey: 4}
	for i, c := range []struct {
		owner string
		bytes int
		want  string
	}{
		{"ann", 101, "larger than the limit of 100 bytes"}, {"ann", 100, ""}, {"ann", 100, ""}, {"ann", 60, "storage limit of 250 bytes"}, {"ann", 50, ""},
		{"bob", 100, ""}, {"bob", 1, ""}, {"bob", 1, ""}, {"bob", 1, ""}, {"bob", 1, "limit of 4 files"},
	} {
		if err := uploadFile(d, c.owner, c.bytes); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("upload %d returned %v, want error text %q", i, err, c.want)
		}
	}
	d.hasDiskSpace = func() bool { return false }
	var typedErr *openai.Error
	if err := uploadFile(d, "eve", 1); !errors.As(err, &typedErr) || typedErr.Status != 507 || !typedErr.NoRetry {
		t.Errorf("an upload to a full disk returned %v, want status 507 without retry", err)
	}
	if d.usedBytes["ann"] != 250 || d.usedBytes["bob"] != 103 || d.usedBytes["eve"] != 0 {
		t.Errorf("usedBytes = %v, want 250 for ann, 103 for bob and 0 for eve", d.usedBytes)
	}
	d.removeExpired(time.Now().Add(retentionPeriod + time.Hour))
	if entries, _ := os.ReadDir(d.cfg.Dir); len(d.records)+len(d.usedBytes) != 0 || len(entries) != 1 {
		t.Errorf("after removeExpired(), the server has records %v and files %v, want no records and only the store ID file", d.records, entries)
	}
}

// TestEachAPIKeyRunsOneBatchAtATimeInOrder checks that each API key runs one batch at a time,
// oldest first, and that at most maxConcurrentBatches run in total.
func TestEachAPIKeyRunsOneBatchAtATimeInOrder(t *testing.T) {
	ts := newBatchScheduler()
	for i := range maxConcurrentBatches {
		if !ts.acquire(t.Context(), "batch_1", fmt.Sprint(i)) {
			t.Fatal("acquire() below the limit of concurrent batches = false, want true")
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if ts.acquire(ctx, "batch_1", "more") {
		t.Error("acquire() at the limit of concurrent batches = true, want false")
	}
	got := make(chan string)
	for _, id := range []string{"batch_3", "batch_2"} {
		go func() { ts.acquire(t.Context(), id, "0"); got <- id }()
	}
	wait.For(t, "both batches to be queued", func() bool {
		ts.mu.Lock()
		defer ts.mu.Unlock()
		return len(ts.pending) >= 2
	})
	for _, want := range []string{"batch_2", "batch_3"} {
		ts.release("0")
		if id := <-got; id != want {
			t.Errorf("the next batch to run is %s, want %s", id, want)
		}
	}
}

// TestBatchServerSkipsCorruptRecordsAtStartup checks that an unreadable record stays on disk and
// does not prevent the server from starting.
func TestBatchServerSkipsCorruptRecordsAtStartup(t *testing.T) {
	d := newTestServer(t)
	if err := uploadFile(d, "ann", 7); err != nil {
		t.Fatal(err)
	}
	again := NewServer(d.cfg)
	if len(again.records) != 1 || again.usedBytes["ann"] != 7 || again.storeID != d.storeID {
		t.Fatalf("the restarted server has records %v and usage %v, want 1 record, 7 bytes for ann and the same store ID", again.records, again.usedBytes)
	}
	for id, r := range again.records {
		if r.File.Filename != "in" || openai.StoreIDFromObjectID(openai.FileIDPrefix, id) != d.storeID {
			t.Errorf("file %s after a restart = %+v, want the name \"in\" and this server's store ID", id, r.File)
		}
	}
	for _, name := range []string{"file-x" + recordSuffix, "file-x" + contentSuffix} {
		if err := os.WriteFile(d.path(name), []byte("{"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if again = NewServer(d.cfg); len(again.records) != 1 {
		t.Errorf("the server loaded records %v next to a corrupt record, want only the valid record", again.records)
	}
	if _, err := os.Stat(d.path("file-x" + contentSuffix)); err != nil {
		t.Errorf("Stat() of the corrupt record's content returned %v, want the file kept", err)
	}
	d.cfg.Dir = d.path(storeIDFile) // This path is a file, not a directory.
	if without := NewServer(d.cfg); without.cfg.Dir != "" || uploadFile(without, "ann", 1) == nil {
		t.Error("NewServer() with a regular file as its directory enabled file storage, want it disabled")
	}
}
