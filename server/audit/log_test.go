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

// open opens an audit log whose once-a-minute flush of denials never fires.
func open(t *testing.T, dir string) *Log {
	t.Helper()
	l := Open(Config{Dir: dir, Log: slog.New(slog.DiscardHandler), DenialFlushTick: make(chan time.Time)})
	t.Cleanup(l.Close)
	return l
}

// entry returns the test's Raft entry for an index. Most entries contain one job submission by bob.
// Some contain an internal command of the leader, or two commands.
func entry(index uint64) (*pb.Entry, []*pb.Result) {
	e := &pb.Entry{TimeMs: int64(index) * 1000}
	if index%5 == 0 {
		e.Commands = append(e.Commands, &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{}}})
	}
	if index%7 != 0 {
		e.Commands = append(e.Commands, submit(index))
	}
	if index%3 == 0 {
		e.Commands = append(e.Commands, submit(index))
	}
	results := make([]*pb.Result, len(e.Commands))
	for i := range results {
		results[i] = &pb.Result{Index: index, JobId: fmt.Sprintf("train-%d", index)}
	}
	return e, results
}

func submit(n uint64) *pb.Command {
	return &pb.Command{Caller: &pb.Caller{Member: "u-bob", Role: pb.MemberRole_MEMBER_ROLE_USER, Address: "10.0.0.7", Server: "s-1", Method: "SubmitJob"},
		Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "u-bob", Spec: &pb.JobSpec{Name: "train", Queue: "vision", Priority: int32(n % 100),
			Roles: []*pb.RoleSpec{{Name: "worker", Command: []string{"python", "<train>.py"}, Env: map[string]string{"HF_TOKEN": "hunter2"}}}}}}}
}

func apply(l *Log, from, to uint64) {
	for i := from; i <= to; i++ {
		e, r := entry(i)
		l.RecordApplied(i, e, r, 100)
	}
}

// written returns all lines in the audit log's change files.
func written(t *testing.T, dir string) (lines []string) {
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
	c := submit(1)
	c.GetSubmitJob().Spec.Roles[0].Env = nil // Environment variables are sensitive and would be redacted.
	fill(c.ProtoReflect(), 6)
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
			t.Errorf("got  %v\nwant %v", got, want)
		}
	}
}

// fill sets every non-sensitive field of m, recursing up to depth messages deep.
func fill(m protoreflect.Message, depth int) {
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
				fill(m.Mutable(f).List().AppendMutable().Message(), depth-1)
			}
		case f.Message() != nil:
			if depth > 0 {
				fill(m.Mutable(f).Message(), depth-1)
			}
		case f.IsList():
			m.Mutable(f).List().Append(value(f))
			m.Mutable(f).List().Append(value(f))
		default:
			m.Set(f, value(f))
		}
	}
}

func value(f protoreflect.FieldDescriptor) protoreflect.Value {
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
	l := open(t, dir)
	apply(l, 1, 1)
	l.Close()
	want := `{"time":"1970-01-01T00:00:01.000Z","index":1,"who":"u-bob","role":"user","address":"10.0.0.7","server":"s-1","method":"SubmitJob",` +
		`"job":"train-1","queue":"vision","outcome":"done","request":{"spec":{"name":"train","queue":"vision","priority":1,` +
		`"roles":[{"name":"worker","command":["python","<train>.py"]}]},"user":"u-bob"}`
	if got := written(t, dir); len(got) != 1 || got[0] != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

// TestCrashRecoveryWritesEachLineExactlyOnce truncates the audit files at random offsets, as a
// crash or power loss does, and replays the Raft log from an earlier snapshot. The result must
// equal that of an uninterrupted run.
func TestCrashRecoveryWritesEachLineExactlyOnce(t *testing.T) {
	const last = 60
	whole := t.TempDir()
	l := open(t, whole)
	apply(l, 1, last)
	l.Close()
	want := written(t, whole)
	for seed := range uint64(20) {
		dice := rand.New(rand.NewPCG(seed, 0))
		dir, applied, snapshot := t.TempDir(), uint64(0), uint64(0)
		for range 5 {
			l := open(t, dir)
			l.RecordSnapshotRestore(snapshot)
			apply(l, snapshot+1, applied+dice.Uint64N(last-applied+1))
			applied = max(applied, l.CoveredIndex())
			if dice.IntN(2) == 0 {
				l.Flush()
				snapshot = applied
			}
			size := fileSize(t, dir)
			apply(l, applied+1, min(last, applied+5))
			applied = max(applied, l.CoveredIndex())
			l.Close()
			cut(t, dir, size, dice)
		}
		l := open(t, dir)
		l.RecordSnapshotRestore(snapshot)
		apply(l, snapshot+1, last)
		if a, err := l.Search(Query{}); err != nil || len(a.IntegrityErrors) > 0 {
			t.Errorf("seed %d: the hashes do not fit: %v, %v", seed, a.IntegrityErrors, err)
		}
		l.Close()
		if got := written(t, dir); !slices.Equal(got, want) {
			t.Fatalf("seed %d: %d lines, want %d:\n%s", seed, len(got), len(want), strings.Join(got, "\n"))
		}
	}
}

func fileSize(t *testing.T, dir string) int64 {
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

// cut truncates the change file at a random offset after from. It may leave trailing zeros, as file
// systems do after a crash.
func cut(t *testing.T, dir string, from int64, dice *rand.Rand) {
	t.Helper()
	names, _ := listLogFiles(dir, kindChanges)
	if len(names) == 0 {
		return
	}
	name := names[len(names)-1]
	size := fileSize(t, dir)
	to := from + dice.Int64N(size-from+1)
	err := os.Truncate(name, to)
	if err == nil && dice.IntN(2) == 0 {
		err = os.Truncate(name, to+100)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestSnapshotRestoreIsRecordedAsGap simulates a server that receives a snapshot instead of the
// entries that it missed.
func TestSnapshotRestoreIsRecordedAsGap(t *testing.T) {
	l := open(t, t.TempDir())
	apply(l, 1, 4)
	l.RecordSnapshotRestore(30)
	apply(l, 31, 32)
	a, err := l.Search(Query{})
	if err != nil || !slices.Equal(a.Gaps, []Gap{{From: 5, To: 30, Reason: gapReasonSnapshot}}) || a.Last != 32 || len(a.IntegrityErrors) > 0 {
		t.Errorf("%+v, %v", a, err)
	}
}

// TestLostAuditLinesAreCountedWhenDirectoryIsUnwritable checks that write errors do not block the caller, that
// lost lines are counted, and that the gap is recorded once writing works again.
func TestLostAuditLinesAreCountedWhenDirectoryIsUnwritable(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "audit")
	if err := os.WriteFile(dir, nil, 0o600); err != nil { // A file in place of the directory makes writes fail even for root.
		t.Fatal(err)
	}
	l := open(t, dir)
	apply(l, 1, 2)
	l.Flush()
	if l.LostLines() != 2 {
		t.Errorf("%d lines are lost, want 2", l.LostLines())
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	apply(l, 3, 4)
	a, err := l.Search(Query{})
	if err != nil || !slices.Equal(a.Gaps, []Gap{{From: 1, To: 2, Lost: 2, Reason: gapReasonWriteFailed}}) || len(a.Changes) != 3 || l.LostLines() != 2 {
		t.Errorf("%+v, %v", a, err)
	}
}

func TestLinesAreFlushedUnderContinuousLoad(t *testing.T) {
	l := open(t, t.TempDir())
	for i, end := uint64(1), time.Now().Add(time.Minute); fileSize(t, l.cfg.Dir) == 0; i++ {
		apply(l, i, i)
		if time.Now().After(end) {
			t.Fatalf("nothing is written after %d changes", i)
		}
	}
}

// TestFullWriteQueueDropsAuditLinesWithoutBlocking records entries while no writer drains the queue. The
// queue must stay bounded, and the dropped lines must be recorded as a gap.
func TestFullWriteQueueDropsAuditLinesWithoutBlocking(t *testing.T) {
	l := &Log{queue: make(chan queueItem, 3)}
	e := &pb.Entry{Commands: []*pb.Command{submit(1)}}
	for i := range uint64(10) {
		l.RecordApplied(i+1, e, []*pb.Result{{}}, 100)
	}
	l.RecordApplied(11, e, []*pb.Result{{}}, maxQueuedBytes)
	if want := (Gap{From: 4, To: 11, Lost: 8, Reason: gapReasonWriteFailed}); l.LostLines() != 8 || *l.queueGap != want || l.queuedBytes.Load() != 300 {
		t.Errorf("%d lost, gap %+v, %d bytes wait", l.LostLines(), l.queueGap, l.queuedBytes.Load())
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
		t.Errorf("%d files after three days, want one of each", len(names))
	}
	s.maxBytes = maxFileBytes + s.size*2 // The limit fits the next file and two of the existing files.
	if _, err := s.appendLines([]*Line{{Actor: "bob"}}); err != nil {
		t.Fatal(err)
	}
	if names, _ := listLogFiles(s.dir, kindCalls); len(names) != 3 || !strings.HasSuffix(names[0], "-000002.jsonl") {
		t.Errorf("%q, want the oldest gone", names)
	}
	now = now.Add(retentionPeriod)
	if _, err := s.appendLines([]*Line{{Actor: "bob"}}); err != nil {
		t.Fatal(err)
	}
	if names, _ := listLogFiles(s.dir, kindCalls); len(names) != 1 {
		t.Errorf("%q, want the newest alone after %s", names, retentionPeriod)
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
		t.Fatalf("%d lines, %v", len(a.Calls), err)
	}
	if i := slices.IndexFunc(a.Calls, func(f ParsedLine) bool { return f.Line.Object != "" }); i < 0 || a.Calls[i].Line.Count != maxDenialKeys {
		t.Errorf("the line for all others is %d: %+v", i, a.Calls[max(i, 0)].Line)
	}
}

func TestAuditSearchFiltersStateChangesAndRPCCalls(t *testing.T) {
	l := open(t, t.TempDir())
	apply(l, 1, 40)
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
			t.Errorf("%+v: %d changes, %d calls, more %v, %v", c.q, len(a.Changes), len(a.Calls), a.More, err)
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
		l := open(t, t.TempDir())
		apply(l, 1, 20)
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
			t.Errorf("%s: %q, %v", name, a.IntegrityErrors, err)
		}
	}
}

// TestAuditLinesReachFileAndJournald forwards audit lines to a temporary file and to a fake
// systemd journal socket.
func TestAuditLinesReachFileAndJournald(t *testing.T) {
	dir := t.TempDir()
	l := Open(Config{Dir: filepath.Join(dir, "audit"), ForwardTo: filepath.Join(dir, "copy"), Log: slog.New(slog.DiscardHandler)})
	apply(l, 1, 6)
	l.RecordCall(&Line{Actor: "u-eve"})
	l.Close()
	copied, err := os.ReadFile(filepath.Join(dir, "copy"))
	if err != nil || bytes.Count(copied, []byte("\n")) != 9 {
		t.Errorf("%s, %v", copied, err)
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
			t.Errorf("%q, %v", message[:n], err)
		}
	}
}
