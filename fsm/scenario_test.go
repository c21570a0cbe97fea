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

var rewrite = flag.Bool("rewrite", false, "write the actual output into testdata; commit it only when you understand every change")

// TestStateMachineMatchesScenarioFiles runs the scenarios in testdata/*.txt. Blank lines
// separate the blocks of a script. A block has command lines, a line of dashes and the expected
// output. A block without dashes is a comment, and so is a line that starts with #.
//
// The test checks every invariant after every command. A rejected command must leave the state hash
// unchanged. Run the test with -rewrite to update the expected output.
func TestStateMachineMatchesScenarioFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no scenario files (error: %v), want at least one", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { runScenarioFile(t, file) })
	}
}

func runScenarioFile(t *testing.T, file string) {
	src, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	script := newScenario(t)
	blocks := strings.Split(strings.TrimRight(string(src), "\n"), "\n\n")
	for n, block := range blocks {
		ask, want, asked := strings.Cut(block, "\n----")
		if !asked { // a block without dashes is a comment
			out.WriteString(block + "\n")
		} else {
			var got strings.Builder
			for _, line := range strings.Split(ask, "\n") {
				if !strings.HasPrefix(line, "#") {
					got.WriteString(script.runLine(line))
				}
			}
			want = strings.TrimPrefix(want, "\n")
			answer := strings.TrimRight(got.String(), "\n")
			if !*rewrite && answer != want {
				t.Errorf("scenario commands:\n%s\ngot output:\n%s\nwant output:\n%s", ask, answer, want)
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

// scenario drives one state machine with script lines, and tracks the log index and the simulated
// time. A line is an entry of commands, a query, or `at MS`, which sets the time.
type scenario struct {
	t      testing.TB
	fsm    *FSM
	index  uint64
	timeMS int64
}

func newScenario(t testing.TB) *scenario { return &scenario{t: t, fsm: New(), timeMS: 1000} }

func (t *scenario) runLine(line string) string {
	w := parseScriptLine(line)
	if w.verb == "at" {
		t.timeMS = w.parseNumber("", 0, w.arg(0))
		return ""
	}
	if show, ok := queries[w.verb]; ok {
		return show(t.fsm.State(), w)
	}
	make, ok := commandBuilders[w.verb]
	if !ok {
		t.t.Fatalf("scenario line %q has an unknown command, want a key of commandBuilders or queries", line)
	}
	var entry []*pb.Command
	for _, part := range strings.Split(line, " & ") { // " & " joins several commands into one log entry
		if part = strings.TrimSpace(part); part != line {
			w = parseScriptLine(part)
			make = commandBuilders[w.verb]
		}
		entry = append(entry, make(t, w))
	}
	return t.applyCommands(entry)
}

func (t *scenario) applyCommands(commands []*pb.Command) string {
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
