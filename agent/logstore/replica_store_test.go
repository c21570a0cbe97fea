package logstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/objstoretest"
	"llmos/transport/objstore"
)

// newReplicaStores returns two stores for log replicas: "disk" uses the local disk, and "store"
// uses an object store. A second call with the same dir simulates a restart.
func newReplicaStores(t interface{ Fatal(...any) }, dir string) map[string]*replicaStore {
	disk, err := newDiskReplicaStore(filepath.Join(dir, "disk"))
	if err != nil {
		t.Fatal(err)
	}
	store, err := objstore.Open(filepath.Join(dir, "store"))
	if err != nil {
		t.Fatal(err)
	}
	return map[string]*replicaStore{"disk": disk, "store": newExternalReplicaStore(store)}
}

// newLogPiece returns a LogPiece that contains text, split into small chunks, and starts at the
// offset after.
func newLogPiece(t interface{ Fatal(...any) }, after int64, text string, end bool) *pb.LogPiece {
	var chunks []*pb.LogChunk
	at := after
	for part := range strings.SplitAfterSeq(text, "\n") {
		if part != "" {
			chunks = append(chunks, &pb.LogChunk{Data: []byte(part), Offset: at, Stderr: at%2 == 1, TimeMs: at})
			at += int64(len(part))
		}
	}
	packed, err := compressChunks(chunks)
	if err != nil {
		t.Fatal(err)
	}
	return &pb.LogPiece{TaskId: "j-1.e1.r0", Queue: "a/b", After: after, Next: at, Chunks: packed, End: end}
}

func readReplica(k *replicaStore, from readPosition) (text string, ended bool, err error) {
	from.Node, from.Queue, from.Task = "n-1", "a/b", "j-1.e1.r0"
	next := int64(-1)
	_, ended, err = k.readLog(context.Background(), from, func(c *pb.LogChunk) error {
		if next >= 0 && c.Offset != next {
			return fmt.Errorf("after %d comes %d", next, c.Offset)
		}
		next = c.Offset + int64(len(c.Data))
		text += string(c.Data)
		return nil
	})
	return text, ended, err
}

// TestLogReplicaStoresEveryByteExactlyOnce sends duplicate and out-of-order pieces, and restarts the
// store. The replica must contain every byte once, and must be readable from any offset and by line
// count.
func TestLogReplicaStoresEveryByteExactlyOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp("", "logkeep-")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		for kind := range newReplicaStores(t, dir) {
			k, text := newReplicaStores(t, dir)[kind], ""
			for range rapid.IntRange(1, 12).Draw(t, "pieces") {
				add := rapid.StringMatching(`([a-c]{0,3}\n?){0,6}`).Draw(t, "text")
				after := int64(len(text))
				switch rapid.IntRange(0, 5).Draw(t, "what") {
				case 0: // A duplicate or premature piece is ignored.
					wrong := after + int64(rapid.SampledFrom([]int{-1, 1, 3}).Draw(t, "off"))
					if wrong >= 0 && after > 0 {
						if kept, err := k.appendPiece(context.Background(), "n-1", newLogPiece(t, wrong, "x"+add, false)); err != nil || kept != after {
							t.Fatalf("%s: appendPiece() at offset %d of a log with %d bytes = %d, %v; want %d, nil because a duplicate or premature piece is ignored",
								kind, wrong, after, kept, err, after)
						}
					}
				case 1:
					k = newReplicaStores(t, dir)[kind]
				}
				kept, err := k.appendPiece(context.Background(), "n-1", newLogPiece(t, after, add, false))
				if text += add; err != nil || kept != int64(len(text)) {
					t.Fatalf("%s: appendPiece() returned the length %d, want %d (error %v)", kind, kept, len(text), err)
				}
			}
			if kept, err := k.appendPiece(context.Background(), "n-1", newLogPiece(t, int64(len(text)), "", true)); err != nil || kept != int64(len(text)) {
				t.Fatalf("%s: appendPiece() with the end marker = %d, %v; want %d", kind, kept, err, len(text))
			}
			from := rapid.IntRange(0, len(text)).Draw(t, "from")
			if got, ended, err := readReplica(k, readPosition{Offset: int64(from)}); got != text[from:] || !ended || err != nil {
				t.Fatalf("%s: reading from offset %d of %q returned %q, ended %v, error %v; want the rest of an ended log",
					kind, from, text, got, ended, err)
			}
			lines := strings.SplitAfter(text, "\n")
			if lines[len(lines)-1] == "" {
				lines = lines[:len(lines)-1]
			}
			n := rapid.IntRange(1, 5).Draw(t, "lines")
			want := strings.Join(lines[max(0, len(lines)-n):], "")
			if got, _, err := readReplica(k, readPosition{TailLines: int64(n)}); got != want || err != nil {
				t.Fatalf("%s: reading the last %d lines of %q returned %q, %v; want %q", kind, n, text, got, err, want)
			}
		}
	})
}

func TestLogReplicaKeepsNewestBytesWithinSizeLimit(t *testing.T) {
	for kind, k := range newReplicaStores(t, t.TempDir()) {
		line := strings.Repeat("0123456789abcdef", 4096) + "\n" // Each line is 64 KiB long.
		at := int64(0)
		for range 200 { // The 200 lines total 12.5 MiB.
			p := newLogPiece(t, at, line, false)
			if _, err := k.appendPiece(t.Context(), "n-1", p); err != nil {
				t.Fatal(err)
			}
			at = p.Next
		}
		text, _, err := readReplica(k, readPosition{})
		if n := len(text); err != nil || n < minRetainedBytes || n > minRetainedBytes*3/2 {
			t.Errorf("%s: the replica keeps %d of %d bytes (error %v), want 1 to 1.5 times %d", kind, n, at, err, minRetainedBytes)
		}
	}
}

// TestLogTailSkipsSegmentThatHasOnlyEndMarker covers a log whose end marker is alone in a new segment
// because the previous segment was full. A tail read must return the lines of the previous segment.
func TestLogTailSkipsSegmentThatHasOnlyEndMarker(t *testing.T) {
	for kind, k := range newReplicaStores(t, t.TempDir()) {
		p := newLogPiece(t, 0, "one\ntwo\n", false)
		if _, err := k.appendPiece(t.Context(), "n-1", p); err != nil {
			t.Fatal(err)
		}
		k.getOrCreateLog(logKeyPrefix("n-1", "a/b", p.TaskId)).segmentBytes = maxSegmentBytes
		if _, err := k.appendPiece(t.Context(), "n-1", newLogPiece(t, p.Next, "", true)); err != nil {
			t.Fatal(err)
		}
		if got, ended, err := readReplica(k, readPosition{TailLines: 1}); got != "two\n" || !ended || err != nil {
			t.Errorf("%s: reading the last line returned %q, ended %v, error %v; want \"two\n\" from an ended log", kind, got, ended, err)
		}
	}
}

// TestTruncatedLogReplicaIsRepairedByResendingData checks that a replica that a crash truncated accepts the
// lost data again and remains readable.
func TestTruncatedLogReplicaIsRepairedByResendingData(t *testing.T) {
	dir := t.TempDir()
	k := newReplicaStores(t, dir)["disk"]
	for _, p := range []*pb.LogPiece{newLogPiece(t, 0, "one\n", false), newLogPiece(t, 4, "two\n", false)} {
		if _, err := k.appendPiece(t.Context(), "n-1", p); err != nil {
			t.Fatal(err)
		}
	}
	segment := filepath.Join(dir, "disk", "n-1", "a+b", "j-1.e1.r0", fmt.Sprintf(segmentNameFormat, 0))
	info, err := os.Stat(segment)
	if err == nil {
		err = os.Truncate(segment, info.Size()-3)
	}
	if err != nil {
		t.Fatal(err)
	}
	k = newReplicaStores(t, dir)["disk"]
	if kept, err := k.appendPiece(t.Context(), "n-1", newLogPiece(t, 8, "three\n", false)); kept != 4 || err != nil {
		t.Fatalf("appendPiece() on a truncated replica = %d, %v; want the length 4", kept, err)
	}
	if _, err := k.appendPiece(t.Context(), "n-1", newLogPiece(t, 4, "two\nthree\n", false)); err != nil {
		t.Fatal(err)
	}
	if text, _, err := readReplica(k, readPosition{}); text != "one\ntwo\nthree\n" || err != nil {
		t.Errorf("the repaired replica contains %q (error %v), want \"one\ntwo\nthree\n\"", text, err)
	}
}

// TestOldestLogsArePrunedFirstToMeetRetentionLimits checks that pruning enforces each queue's limits on
// log age, size and count, and frees the requested disk space, deleting the oldest logs first.
func TestOldestLogsArePrunedFirstToMeetRetentionLimits(t *testing.T) {
	now := time.Now()
	rules := &pb.LogRules{Queues: map[string]*pb.LogBounds{"a/b": {KeepMs: time.Hour.Milliseconds()}, "c": {SizeBytes: 250}}}
	for _, c := range []struct {
		need int64
		most int
		want string
	}{{0, 2, "a+b/new c/1 c/2 d/old"}, {0, 1, "a+b/new c/1 d/old"}, {6000, 2, "a+b/new c/1"}, {1 << 40, 2, ""}} {
		dir := t.TempDir()
		k, err := newDiskReplicaStore(dir)
		if err != nil {
			t.Fatal(err)
		}
		k.maxSegments = c.most
		for name, age := range map[string]time.Duration{"a+b/old": 2 * time.Hour, "a+b/new": time.Minute, "c/1": time.Minute + time.Second, "c/2": 3 * time.Hour,
			"c/3": 4 * time.Hour, "d/old": 6 * 24 * time.Hour, "d/older": 8 * 24 * time.Hour} {
			queue, task, _ := strings.Cut(name, "/")
			path := filepath.Join(dir, "n-1", queue, task, fmt.Sprintf(segmentNameFormat, 0))
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, make([]byte, 100), 0o600), os.Chtimes(path, now.Add(-age), now.Add(-age))); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := k.prune(t.Context(), rules, now, c.need); err != nil {
			t.Fatal(err)
		}
		var left []string
		for info, err := range k.store.List(t.Context(), "") {
			if err != nil {
				t.Fatal(err)
			}
			parts := strings.Split(info.Name, "/")
			left = append(left, parts[1]+"/"+parts[2])
		}
		if got := strings.Join(left, " "); got != c.want {
			t.Errorf("pruning to free %d bytes left the logs %q, want %q", c.need, got, c.want)
		}
	}
}

// TestCompleteLogIsStoredAsSingleFile covers a log that arrives in one piece. The file must survive
// a restart, be unaffected by a duplicate piece, and be deleted by pruning.
func TestCompleteLogIsStoredAsSingleFile(t *testing.T) {
	dir, ctx := t.TempDir(), context.Background()
	const text = "one\ntwo\n"
	for range 2 {
		if next, err := newReplicaStores(t, dir)["disk"].appendPiece(ctx, "n-1", newLogPiece(t, 0, text, true)); err != nil || next != int64(len(text)) {
			t.Fatalf("appendPiece() with a whole log = %d, %v; want %d", next, err, len(text))
		}
	}
	if files, err := os.ReadDir(filepath.Join(dir, "disk", "n-1", "a+b")); err != nil || len(files) != 1 || files[0].IsDir() {
		t.Errorf("the queue's log directory contains %v (error %v), want a single file", files, err)
	}
	k := newReplicaStores(t, dir)["disk"]
	for from, want := range map[readPosition]string{{}: text, {TailLines: 1}: "two\n", {Offset: 2}: text[2:]} {
		if got, ended, err := readReplica(k, from); got != want || !ended || err != nil {
			t.Errorf("reading from %+v returned %q, ended %t, error %v; want %q from an ended log", from, got, ended, err, want)
		}
	}
	if deleted, err := k.prune(ctx, &pb.LogRules{}, time.Now().Add(2*defaultRetention), 0); deleted != 1 || err != nil {
		t.Errorf("prune() = %d, %v; want 1 deleted log", deleted, err)
	}
	if _, _, err := readReplica(k, readPosition{}); !errors.Is(err, objstore.ErrNotFound) {
		t.Errorf("reading an expired log returned %v, want ErrNotFound", err)
	}
}

func TestSegmentsOfUnsortedStoreAreListedInOrder(t *testing.T) {
	store, err := objstore.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	at := logKeyPrefix("n-1", "a/b", "j-1.e1.r0")
	want := []int64{0, 100, 2000}
	for _, offset := range want {
		if err := store.Put(t.Context(), at+fmt.Sprintf(segmentNameFormat, offset), strings.NewReader(""), 0); err != nil {
			t.Fatal(err)
		}
	}
	rs := newExternalReplicaStore(objstoretest.Reversed(store))
	if got, err := rs.listSegmentOffsets(t.Context(), at); err != nil || !slices.Equal(got, want) {
		t.Errorf("listSegmentOffsets() returned %v, %v, want %v", got, err, want)
	}
}
