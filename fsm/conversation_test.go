package fsm

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "write what the state machine answers into testdata; commit it only when you understand every change")

// TestStateMachineMatchesScenarioFiles runs the scripts ("conversations") in testdata/*.txt. Blank lines
// separate the blocks of a script. A block has command lines, a line of dashes and the expected
// output. A block without dashes is a comment, and so is a line that starts with #.
//
// The test checks every invariant after every command. A rejected command must leave the state hash
// unchanged. Run the test with -rewrite to update the expected output.
func TestStateMachineMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no conversations: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { converse(t, file) })
	}
}

func converse(t *testing.T, file string) {
	src, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	talk := newTalk(t)
	blocks := strings.Split(strings.TrimRight(string(src), "\n"), "\n\n")
	for n, block := range blocks {
		ask, want, asked := strings.Cut(block, "\n----")
		if !asked { // a block without dashes is a comment
			out.WriteString(block + "\n")
		} else {
			var got strings.Builder
			for _, line := range strings.Split(ask, "\n") {
				if !strings.HasPrefix(line, "#") {
					got.WriteString(talk.line(line))
				}
			}
			want = strings.TrimPrefix(want, "\n")
			answer := strings.TrimRight(got.String(), "\n")
			if !*rewrite && answer != want {
				t.Errorf("%s\nanswered\n%s\nbut should have answered\n%s", ask, answer, want)
			}
			out.WriteString(strings.TrimRight(ask+"\n----\n"+answer, "\n") + "\n")
		}
		if n < len(blocks)-1 {
			out.WriteString("\n")
		}
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// talk drives one state machine with script lines, and tracks the log index and the simulated time.
// A line is an entry of commands, a query from shows, or `at MS`, which sets the time.
type talk struct {
	t      *testing.T
	fsm    *FSM
	index  uint64
	timeMS int64
}

func newTalk(t *testing.T) *talk { return &talk{t: t, fsm: New(), timeMS: 1000} }

func (t *talk) line(line string) string {
	w := parseWords(line)
	if w.verb == "at" {
		t.timeMS = w.number("", 0, w.arg(0))
		return ""
	}
	if show, ok := shows[w.verb]; ok {
		return show(t.fsm.State(), w)
	}
	make, ok := commands[w.verb]
	if !ok {
		t.t.Fatalf("%q: no such command", line)
	}
	var entry []*pb.Command
	for _, part := range strings.Split(line, " & ") { // " & " joins several commands into one log entry
		if part = strings.TrimSpace(part); part != line {
			w = parseWords(part)
			make = commands[w.verb]
		}
		entry = append(entry, make(t, w))
	}
	return t.apply(entry)
}

func (t *talk) apply(commands []*pb.Command) string {
	before := t.fsm.State().Hash()
	t.index++
	data, err := proto.Marshal(&pb.Entry{TimeMs: t.timeMS, Commands: commands})
	if err != nil {
		t.t.Fatal(err)
	}
	entry := &pb.Entry{}
	if err := proto.Unmarshal(data, entry); err != nil {
		t.t.Fatal(err)
	}
	var out strings.Builder
	refused := true
	for _, r := range t.fsm.Apply(t.index, entry) {
		out.WriteString(showResult(r))
		refused = refused && r.Fault != nil
	}
	s := t.fsm.State()
	if err := state.CheckInvariants(s); err != nil {
		fmt.Fprintf(&out, "VIOLATED %v\n", err)
	}
	if refused && s.Hash() != before {
		out.WriteString("VIOLATED a refused command changed the state\n")
	}
	if err := t.fsm.Diverged(); err != nil {
		fmt.Fprintf(&out, "diverged: %v\n", err)
	}
	return out.String()
}

func showFault(f *pb.Fault) string {
	kind := strings.TrimPrefix(f.Kind.String(), "ERROR_KIND_")
	out := kind
	if f.Field != "" {
		out += " " + f.Field
	}
	out += ": " + f.Message
	if f.Hint != "" {
		out += " (hint: " + f.Hint + ")"
	}
	return out
}

func showResult(r *pb.Result) string {
	if r.Fault != nil {
		return showFault(r.Fault) + "\n"
	}
	out := "ok"
	if r.JobId != "" {
		out += " " + r.JobId
	}
	if r.Revision > 0 {
		out += fmt.Sprintf(" revision=%d", r.Revision)
	}
	if r.RepeatedRequest {
		out += " repeated"
	}
	if r.ClusterId != "" {
		out += " " + r.ClusterId
	}
	if r.Ignored > 0 {
		out += fmt.Sprintf(" ignored=%d", r.Ignored)
	}
	out += "\n"
	for i, f := range r.Evictions {
		if f.Kind == pb.ErrorKind_ERROR_KIND_UNSPECIFIED {
			out += fmt.Sprintf("  eviction %d done\n", i)
		} else {
			out += fmt.Sprintf("  eviction %d %s\n", i, showFault(f))
		}
	}
	for _, g := range r.Gangs {
		if g.Fault == nil {
			out += "  " + g.JobId + " placed\n"
		} else {
			out += "  " + g.JobId + " " + showFault(g.Fault) + "\n"
		}
	}
	return out
}
