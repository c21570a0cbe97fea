package audit

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
)

// openTestLog opens an audit log whose once-a-minute flush of denials never fires.
func openTestLog(t *testing.T, dir string) *Log {
	t.Helper()
	l := Open(Config{Dir: dir, Log: slog.New(slog.DiscardHandler), DenialFlushTick: make(chan time.Time)})
	t.Cleanup(l.Close)
	return l
}

// newTestEntry returns the test's Raft entry for an index. Most entries contain one job submission
// by bob. Some contain an internal command of the leader, or two commands.
func newTestEntry(index uint64) (*pb.Entry, []*pb.Result) {
	e := &pb.Entry{TimeMs: int64(index) * 1000}
	if index%5 == 0 {
		e.Commands = append(e.Commands, &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{}}})
	}
	if index%7 != 0 {
		e.Commands = append(e.Commands, submitJobCommand(index))
	}
	if index%3 == 0 {
		e.Commands = append(e.Commands, submitJobCommand(index))
	}
	results := make([]*pb.Result, len(e.Commands))
	for i := range results {
		results[i] = &pb.Result{Index: index, JobId: fmt.Sprintf("train-%d", index)}
	}
	return e, results
}

func submitJobCommand(n uint64) *pb.Command {
	return &pb.Command{Caller: &pb.Caller{Member: "u-bob", Role: pb.MemberRole_MEMBER_ROLE_USER, Address: "10.0.0.7", Server: "s-1", Method: "SubmitJob"},
		Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "u-bob", Spec: &pb.JobSpec{Name: "train", Queue: "vision", Priority: int32(n % 100),
			Roles: []*pb.RoleSpec{{Name: "worker", Command: []string{"python", "<train>.py"}, Env: map[string]string{"HF_TOKEN": "hunter2"}}}}}}}
}

func recordEntries(l *Log, from, to uint64) {
	for i := from; i <= to; i++ {
		e, r := newTestEntry(i)
		l.RecordApplied(i, e, r, 100)
	}
}

// readChangeLines returns all lines in the audit log's change files.
func readChangeLines(t *testing.T, dir string) (lines []string) {
	t.Helper()
	names, err := listLogFiles(dir, kindChanges)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(data) {
			lines = append(lines, string(stripPrevHash(line)))
		}
	}
	return lines
}

func TestRequestEncodingMatchesProtojson(t *testing.T) {
	c := submitJobCommand(1)
	c.GetSubmitJob().Spec.Roles[0].Env = nil // Environment variables are sensitive and would be redacted.
	fillMessage(c.ProtoReflect(), 6)
	for _, m := range []proto.Message{c, &pb.SubmitJob{}, c.GetSubmitJob()} {
		raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		var got, want any
		if err := errors.Join(json.Unmarshal(raw, &want), json.Unmarshal(appendRedactedJSON(nil, m.ProtoReflect()), &got)); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("appendRedactedJSON() = %v\nwant the protojson result %v", got, want)
		}
	}
}

// fillMessage sets every non-sensitive field of m, recursing up to depth messages deep.
func fillMessage(m protoreflect.Message, depth int) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		if IsSensitiveField(f) || f.ContainingOneof() != nil || m.Has(f) && f.Message() == nil {
			continue
		}
		switch {
		case f.IsMap():
			for _, k := range []string{"b", "a\n\"<é"} {
				if f.MapValue().Kind() == protoreflect.StringKind && f.MapKey().Kind() == protoreflect.StringKind {
					m.Mutable(f).Map().Set(protoreflect.ValueOfString(k).MapKey(), protoreflect.ValueOfString(k))
				}
			}
		case f.IsList() && f.Message() != nil:
			if depth > 0 {
				fillMessage(m.Mutable(f).List().AppendMutable().Message(), depth-1)
			}
		case f.Message() != nil:
			if depth > 0 {
				fillMessage(m.Mutable(f).Message(), depth-1)
			}
		case f.IsList():
			m.Mutable(f).List().Append(sampleFieldValue(f))
			m.Mutable(f).List().Append(sampleFieldValue(f))
		default:
			m.Set(f, sampleFieldValue(f))
		}
	}
}

func sampleFieldValue(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString("tab\t, \"quotes\" and é")
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte{0, 255, 7})
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(1)
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(0.05)
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(-7)
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(7)
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(1 << 60)
	}
	return protoreflect.ValueOfInt64(-1 << 60)
}

func TestAppliedCommandProducesExpectedAuditLine(t *testing.T) {
	dir := t.TempDir()
	l := openTestLog(t, dir)
	recordEntries(l, 1, 1)
	l.Close()
	want := `{"time":"1970-01-01T00:00:01.000Z","index":1,"who":"u-bob","role":"user","address":"10.0.0.7","server":"s-1","method":"SubmitJob",` +
		`"job":"train-1","queue":"vision","outcome":"done","request":{"spec":{"name":"train","queue":"vision","priority":1,` +
		`"roles":[{"name":"worker","command":["python","<train>.py"]}]},"user":"u-bob"}`
	if got := readChangeLines(t, dir); len(got) != 1 || got[0] != want {
		t.Errorf("audit lines = %s\nwant %s", got, want)
	}
}

// TestCrashRecoveryWritesEachLineExactlyOnce truncates the audit files at random offsets, as a
// crash or power loss does, and replays the Raft log from an earlier snapshot. The result must
// equal that of an uninterrupted run.
func TestCrashRecoveryWritesEachLineExactlyOnce(t *testing.T) {
	const last = 60
	whole := t.TempDir()
	l := openTestLog(t, whole)
	recordEntries(l, 1, last)
	l.Close()
	want := readChangeLines(t, whole)
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		dir, applied, snapshot := t.TempDir(), uint64(0), uint64(0)
		for range 5 {
			l := openTestLog(t, dir)
			l.RecordSnapshotRestore(snapshot)
			recordEntries(l, snapshot+1, applied+rng.Uint64N(last-applied+1))
			applied = max(applied, l.CoveredIndex())
			if rng.IntN(2) == 0 {
				l.Flush()
				snapshot = applied
			}
			size := sizeOfChangeFile(t, dir)
			recordEntries(l, applied+1, min(last, applied+5))
			applied = max(applied, l.CoveredIndex())
			l.Close()
			truncateChangeFile(t, dir, size, rng)
		}
		l := openTestLog(t, dir)
		l.RecordSnapshotRestore(snapshot)
		recordEntries(l, snapshot+1, last)
		if a, err := l.Search(Query{}); err != nil || len(a.IntegrityErrors) > 0 {
			t.Errorf("seed %d: Search() after crash recovery returned integrity errors %v and error %v, want none", seed, a.IntegrityErrors, err)
		}
		l.Close()
		if got := readChangeLines(t, dir); !slices.Equal(got, want) {
			t.Fatalf("seed %d: the audit log after crash recovery has %d lines, want the %d lines of an uninterrupted run:\n%s", seed, len(got), len(want), strings.Join(got, "\n"))
		}
	}
}

func sizeOfChangeFile(t *testing.T, dir string) int64 {
	t.Helper()
	names, _ := listLogFiles(dir, kindChanges)
	if len(names) == 0 {
		return 0
	}
	info, err := os.Stat(names[len(names)-1])
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

// truncateChangeFile truncates the change file at a random offset after from. It may leave trailing
// zeros, as file systems do after a crash.
func truncateChangeFile(t *testing.T, dir string, from int64, rng *rand.Rand) {
	t.Helper()
	names, _ := listLogFiles(dir, kindChanges)
	if len(names) == 0 {
		return
	}
	name := names[len(names)-1]
	size := sizeOfChangeFile(t, dir)
	to := from + rng.Int64N(size-from+1)
	err := os.Truncate(name, to)
	if err == nil && rng.IntN(2) == 0 {
		err = os.Truncate(name, to+100)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestSnapshotRestoreIsRecordedAsGap simulates a server that receives a snapshot instead of the
// entries that it missed.
func TestSnapshotRestoreIsRecordedAsGap(t *testing.T) {
	l := openTestLog(t, t.TempDir())
	recordEntries(l, 1, 4)
	l.RecordSnapshotRestore(30)
	recordEntries(l, 31, 32)
	a, err := l.Search(Query{})
	if err != nil || !slices.Equal(a.Gaps, []Gap{{From: 5, To: 30, Reason: gapReasonSnapshot}}) || a.Last != 32 || len(a.IntegrityErrors) > 0 {
		t.Errorf("Search() = %+v, %v, want a snapshot gap from 5 to 30, last index 32 and no integrity errors", a, err)
	}
}

// TestLostAuditLinesAreCountedWhenDirectoryIsUnwritable checks that write errors do not block the
// caller, that lost lines are counted, and that the gap is recorded once writing works again.
func TestLostAuditLinesAreCountedWhenDirectoryIsUnwritable(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "audit")
	if err := os.WriteFile(dir, nil, 0o600); err != nil { // A file in place of the directory makes writes fail even for root.
		t.Fatal(err)
	}
	l := openTestLog(t, dir)
	recordEntries(l, 1, 2)
	l.Flush()
	if l.LostLines() != 2 {
		t.Errorf("LostLines() = %d, want 2", l.LostLines())
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	recordEntries(l, 3, 4)
	a, err := l.Search(Query{})
	if err != nil || !slices.Equal(a.Gaps, []Gap{{From: 1, To: 2, Lost: 2, Reason: gapReasonWriteFailed}}) || len(a.Changes) != 3 || l.LostLines() != 2 {
		t.Errorf("Search() = %+v, %v, want a write failure gap from 1 to 2 with 2 lost lines, and 3 changes", a, err)
	}
}

func TestLinesAreFlushedUnderContinuousLoad(t *testing.T) {
	l := openTestLog(t, t.TempDir())
	for i, end := uint64(1), time.Now().Add(time.Minute); sizeOfChangeFile(t, l.cfg.Dir) == 0; i++ {
		recordEntries(l, i, i)
		if time.Now().After(end) {
			t.Fatalf("the audit file is empty after %d changes in one minute, want a flush", i)
		}
	}
}

// TestFullWriteQueueDropsAuditLinesWithoutBlocking records entries while no writer drains the
// queue. The queue must stay bounded, and the dropped lines must be recorded as a gap.
func TestFullWriteQueueDropsAuditLinesWithoutBlocking(t *testing.T) {
	l := &Log{queue: make(chan queueItem, 3)}
	e := &pb.Entry{Commands: []*pb.Command{submitJobCommand(1)}}
	for i := range uint64(10) {
		l.RecordApplied(i+1, e, []*pb.Result{{}}, 100)
	}
	l.RecordApplied(11, e, []*pb.Result{{}}, maxQueuedBytes)
	if want := (Gap{From: 4, To: 11, Lost: 8, Reason: gapReasonWriteFailed}); l.LostLines() != 8 || *l.queueGap != want || l.queuedBytes.Load() != 300 {
		t.Errorf("LostLines() = %d with gap %+v and %d queued bytes, want 8 with gap %+v and 300 bytes", l.LostLines(), l.queueGap, l.queuedBytes.Load(), want)
	}
}

func TestRotationDeletesFilesByAgeAndSize(t *testing.T) {
	now := time.Now()
	s := rotatingFile{dir: t.TempDir(), kind: kindCalls, maxBytes: maxCallsBytes, now: func() time.Time { return now }}
	for range 3 {
		if _, err := s.appendLines([]*Line{{Actor: "bob"}}); err != nil {
			t.Fatal(err)
		}
		now = now.Add(24 * time.Hour)
	}
	if names, _ := listLogFiles(s.dir, kindCalls); len(names) != 3 {
		t.Errorf("listLogFiles() returned %d files after three days, want 3", len(names))
	}
	s.maxBytes = maxFileBytes + s.size*2 // The limit fits the next file and two of the existing files.
	if _, err := s.appendLines([]*Line{{Actor: "bob"}}); err != nil {
		t.Fatal(err)
	}
	if names, _ := listLogFiles(s.dir, kindCalls); len(names) != 3 || !strings.HasSuffix(names[0], "-000002.jsonl") {
		t.Errorf("listLogFiles() over the size limit = %q, want 3 files with the oldest deleted", names)
	}
	now = now.Add(retentionPeriod)
	if _, err := s.appendLines([]*Line{{Actor: "bob"}}); err != nil {
		t.Fatal(err)
	}
	if names, _ := listLogFiles(s.dir, kindCalls); len(names) != 1 {
		t.Errorf("listLogFiles() = %q, want only the newest file after %s", names, retentionPeriod)
	}
}

// TestRepeatedDenialsAreAggregated records a million denials for one caller and one denial each for
// many callers. The number of audit lines must stay bounded.
func TestRepeatedDenialsAreAggregated(t *testing.T) {
	minute := make(chan time.Time)
	l := Open(Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler), DenialFlushTick: minute})
	defer l.Close()
	for range 1_000_000 {
		l.RecordDenied(&Line{Actor: "mallory", Method: "SetQueues", Outcome: "denied"})
	}
	minute <- time.Time{}
	l.Flush()
	for i := range 2 * maxDenialKeys {
		l.RecordDenied(&Line{Address: fmt.Sprint(i), Outcome: "denied"})
	}
	minute <- time.Time{}
	a, err := l.Search(Query{})
	if err != nil || len(a.Calls) != 1+maxDenialKeys+1 || a.Calls[0].Line.Count != 1_000_000 {
		t.Fatalf("Search() returned %d lines and error %v, want %d lines, the first with count 1000000", len(a.Calls), err, maxDenialKeys+2)
	}
	if i := slices.IndexFunc(a.Calls, func(f ParsedLine) bool { return f.Line.Object != "" }); i < 0 || a.Calls[i].Line.Count != maxDenialKeys {
		t.Errorf("overflow denial line at index %d = %+v, want count %d", i, a.Calls[max(i, 0)].Line, maxDenialKeys)
	}
}

func TestAuditSearchFiltersStateChangesAndRPCCalls(t *testing.T) {
	l := openTestLog(t, t.TempDir())
	recordEntries(l, 1, 40)
	l.RecordCall(&Line{Time: formatTimestamp(50_000), Actor: "u-eve", Method: "Exec", Job: "train-3_7", Outcome: "begun"})
	for _, c := range []struct {
		q              Query
		changes, calls int
		more           bool
	}{
		{Query{MemberIDs: []string{"u-bob"}}, 48, 0, false},
		{Query{MemberIDs: []string{"u-bo"}}, 0, 0, false},
		{Query{Method: "exec"}, 0, 1, false},
		{Query{Job: "train-3"}, 2, 1, false},
		{Query{Job: "train"}, 48, 1, false},
		{Query{Job: "tra"}, 0, 0, false},
		{Query{SinceMS: 40_000}, 1, 1, false},
		{Query{Limit: 2}, 2, 1, true},
	} {
		a, err := l.Search(c.q)
		if err != nil || len(a.Changes) != c.changes || len(a.Calls) != c.calls || a.More != c.more {
			t.Errorf("Search(%+v) returned %d changes, %d calls, more = %v and error %v, want %d changes, %d calls and more = %v", c.q, len(a.Changes), len(a.Calls), a.More, err, c.changes, c.calls, c.more)
		}
	}
}

// TestSearchDetectsTamperedLines edits or deletes lines in an audit file, and expects an integrity
// error.
func TestSearchDetectsTamperedLines(t *testing.T) {
	for name, change := range map[string]func(lines [][]byte) [][]byte{
		"another name": func(lines [][]byte) [][]byte {
			lines[3] = bytes.Replace(lines[3], []byte("u-bob"), []byte("u-eve"), 1)
			return lines
		},
		"a line less":     func(lines [][]byte) [][]byte { return slices.Delete(lines, 3, 4) },
		"the first lines": func(lines [][]byte) [][]byte { return lines[2:] },
	} {
		l := openTestLog(t, t.TempDir())
		recordEntries(l, 1, 20)
		l.Flush()
		file := filepath.Join(l.cfg.Dir, "changes-000001.jsonl")
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		lines := change(slices.Collect(bytes.Lines(data)))
		if err := os.WriteFile(file, bytes.Join(lines, nil), 0o600); err != nil {
			t.Fatal(err)
		}
		if a, err := l.Search(Query{}); err != nil || len(a.IntegrityErrors) != 1 {
			t.Errorf("%s: Search() returned integrity errors %q and error %v, want 1 integrity error", name, a.IntegrityErrors, err)
		}
	}
}

// TestAuditLinesReachFileAndJournald forwards audit lines to a temporary file and to a fake
// systemd journal socket.
func TestAuditLinesReachFileAndJournald(t *testing.T) {
	dir := t.TempDir()
	l := Open(Config{Dir: filepath.Join(dir, "audit"), ForwardTo: filepath.Join(dir, "copy"), Log: slog.New(slog.DiscardHandler)})
	recordEntries(l, 1, 6)
	l.RecordCall(&Line{Actor: "u-eve"})
	l.Close()
	copied, err := os.ReadFile(filepath.Join(dir, "copy"))
	if err != nil || bytes.Count(copied, []byte("\n")) != 9 {
		t.Errorf("forwarded audit file = %s, %v, want 9 lines", copied, err)
	}
	socket := &net.UnixAddr{Name: filepath.Join(dir, "journal"), Net: "unixgram"}
	conn, err := net.ListenUnixgram("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := writeToJournald(socket.Name, []byte("{\"a\":1}\n{\"b\":2}\n")); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`{"a":1}`, `{"b":2}`} {
		message := make([]byte, 1000)
		n, err := conn.Read(message)
		if err != nil || !strings.HasSuffix(string(message[:n]), "\nMESSAGE="+want+"\n") {
			t.Errorf("journald received %q, %v, want a message that ends with MESSAGE=%s", message[:n], err, want)
		}
	}
}
