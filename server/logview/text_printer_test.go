package logview

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
	"pgregory.net/rapid"

	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "update the golden files in testdata")

// printScriptedLog feeds a scripted log to v. The script has one event per line, such as `0 err
// "50%\r"` for output of rank 0, `beat` for a refresh, and `say text` for a message.
func printScriptedLog(t *testing.T, v *TextPrinter, log string) {
	t.Helper()
	for line := range strings.Lines(log) {
		line = strings.TrimSpace(line)
		var err error
		if text, said := strings.CutPrefix(line, "say "); said {
			err = v.PrintMessage(text)
		} else if line == "beat" {
			if v.opts.Live {
				err = v.Refresh()
			}
		} else {
			var text string
			if err := json.Unmarshal([]byte(line[len("0 out "):]), &text); err != nil {
				t.Fatalf("script line %q is malformed: %v", line, err)
			}
			err = v.Print("", &pb.LogChunk{Rank: int32(line[0] - '0'), Stderr: strings.HasPrefix(line[2:], "err"), Data: []byte(text)})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
}

// renderOnTerminal returns the text that a terminal displays after it has received written.
func renderOnTerminal(written string) string {
	terminal := &terminalBuffer{rows: []*terminalRow{{}}}
	for data := []byte(written); len(data) > 0; {
		data = data[terminal.consumeToken(data, 0):]
	}
	var shown strings.Builder
	for _, r := range terminal.rows {
		shown.WriteString(r.text() + "\n")
	}
	return strings.TrimRight(shown.String(), "\n") + "\n"
}

// TestTextPrinterMatchesGoldenOutput renders each log in testdata/*.txt as a stored log, in a pipe
// and on a terminal. It also checks what the terminal displays while the log is being written.
func TestTextPrinterMatchesGoldenOutput(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(testdata/*.txt) found no golden files, want at least one (error %v)", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			a, err := txtar.ParseFile(file)
			if err != nil {
				t.Fatal(err)
			}
			log := string(a.Files[0].Data)
			got := &txtar.Archive{Comment: a.Comment, Files: a.Files[:1:1]}
			add := func(name string, o Options, see func(string) string) {
				var out bytes.Buffer
				o.Out, o.Err, o.Columns = &out, &out, func() int { return 60 }
				printScriptedLog(t, NewTextPrinter(o), log)
				got.Files = append(got.Files, txtar.File{Name: name, Data: []byte(see(out.String()))})
			}
			same := func(s string) string { return s }
			if !strings.Contains(log, "\n1 ") {
				add("stored, one rank", Options{}, same)
			}
			add("stored", Options{Labels: true}, same)
			add("in a pipe", Options{Labels: true, Live: true}, same)
			add("on a terminal", Options{Labels: true, Live: true, OutTTY: true, ErrTTY: true}, renderOnTerminal)
			add("drawn", Options{Labels: true, Live: true, OutTTY: true, ErrTTY: true}, func(s string) string {
				return strings.NewReplacer("\x1b", "^", "\r", "<").Replace(s)
			})
			if text := txtar.Format(got); *rewrite {
				err = os.WriteFile(file, text, 0o600)
			} else if want := txtar.Format(a); !bytes.Equal(text, want) {
				t.Errorf("TextPrinter output =\n%s\nwant\n%s", text, want)
			}
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestPipedOutputIsNeitherLostNorDuplicated splits the lines of several ranks at random positions.
// The printed pieces of each rank must add up to what the rank wrote.
func TestPipedOutputIsNeitherLostNorDuplicated(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		var out bytes.Buffer
		v := NewTextPrinter(Options{Out: &out, Err: &out, Labels: true, Live: true})
		wrote, got := [3]string{}, [3]string{}
		for range rapid.IntRange(1, 40).Draw(rt, "steps") {
			if rapid.Bool().Draw(rt, "beat") {
				if err := v.Refresh(); err != nil {
					rt.Fatal(err)
				}
				continue
			}
			rank := rapid.IntRange(0, 2).Draw(rt, "rank")
			text := rapid.StringMatching(`[a-c]{0,3}(\n?[a-cé]{0,3}){0,3}`).Draw(rt, "text")
			wrote[rank] += text
			for cut := rapid.IntRange(0, len(text)).Draw(rt, "cut"); text != ""; text, cut = text[cut:], len(text)-cut {
				if err := v.Print("", &pb.LogChunk{Rank: int32(rank), Data: []byte(text[:cut])}); err != nil {
					rt.Fatal(err)
				}
			}
		}
		if err := v.Close(); err != nil {
			rt.Fatal(err)
		}
		for line := range strings.Lines(out.String()) {
			if len(line) < 4 || line[0] != '[' || line[2:4] != "] " {
				rt.Fatalf("TextPrinter printed the line %q in %q, want a rank label on every line", line, out.String())
			}
			got[line[1]-'0'] += strings.TrimSuffix(line[4:], "\n")
		}
		for rank := range wrote {
			if want := strings.ReplaceAll(wrote[rank], "\n", ""); got[rank] != want {
				rt.Fatalf("TextPrinter output for rank %d = %q, want %q; full output: %q", rank, got[rank], want, out.String())
			}
		}
	})
}

// TestProgressBarUpdatesAppearInPipe checks that a user who follows a log through a pipe sees
// regular progress bar updates, at any update rate.
func TestProgressBarUpdatesAppearInPipe(t *testing.T) {
	for every := int64(50); every <= 1600; every *= 2 {
		var out bytes.Buffer
		v := NewTextPrinter(Options{Out: &out, Err: &out, Labels: true, Live: true})
		for ms := int64(1000); ms < 5000; ms += 50 {
			if ms%every == 0 {
				if err := v.Print("", &pb.LogChunk{TimeMs: ms, Data: fmt.Appendf(nil, "\rstep %d", ms)}); err != nil {
					t.Fatal(err)
				}
			}
			if (ms-1000)%450 == 0 { // Refresh just after the log's timestamps have triggered a refresh.
				if err := v.Refresh(); err != nil {
					t.Fatal(err)
				}
			}
		}
		if n, least := strings.Count(out.String(), "step"), min(4, int(3000/every)); n < least {
			t.Errorf("a progress bar that updates every %d ms was printed %d times in 4 s, want at least %d: %q", every, n, least, out.String())
		}
	}
}

// TestSingleRankOutputIsPrintedVerbatim checks that the output of a single rank is unchanged,
// except that intermediate progress bar states are dropped.
func TestSingleRankOutputIsPrintedVerbatim(t *testing.T) {
	for _, c := range []struct {
		o          Options
		text, want string
	}{
		{Options{}, "a\tb\r\n\x1b[31mred\x1b[0m\nraw\x00\xff\n\nno end", "a\tb\r\n\x1b[31mred\x1b[0m\nraw\x00\xff\n\nno end"},
		{Options{}, "\r 0%\r100%\nx\n", "100%\nx\n"},
		{Options{}, strings.Repeat("x", 3*maxLineLength), strings.Repeat("x", 3*maxLineLength)},
		{Options{Raw: true}, "\r 0%\r100%\n", "\r 0%\r100%\n"},
		{Options{Live: true}, "\r 0%\r100%", "\r 0%\r100%"},
	} {
		var out bytes.Buffer
		c.o.Out, c.o.Err = &out, &out
		v := NewTextPrinter(c.o)
		for i := 0; i < len(c.text); i += 7 {
			if err := v.Print("", &pb.LogChunk{Data: []byte(c.text[i:min(i+7, len(c.text))])}); err != nil {
				t.Fatal(err)
			}
		}
		if err := v.Close(); err != nil || out.String() != c.want {
			t.Errorf("TextPrinter output for %.60q = %.60q, want %.60q (error %v)", c.text, out.String(), c.want, err)
		}
	}
}

// TestLogLinesAreTimestampedAndFilteredByStartTime checks that a line's timestamp is the time at
// which the line ended. Lines that ended before SinceMS are omitted, as are progress bars that last
// changed before then.
func TestLogLinesAreTimestampedAndFilteredByStartTime(t *testing.T) {
	var out strings.Builder
	v := NewTextPrinter(Options{Out: &out, Err: &out, Labels: true, Times: TimeOptions{SinceMS: 20, FormatTimestamp: func(ms int64) string { return strconv.FormatInt(ms, 10) }}})
	for _, c := range []struct {
		ms   int64
		data string
	}{{10, "old\nbegun "}, {20, "then\nnew\n"}, {30, "half"}, {0, " a line\n"}} {
		if err := v.Print("", &pb.LogChunk{TimeMs: c.ms, Data: []byte(c.data)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	if want := "20 [0] begun then\n20 [0] new\nllmos: this log was stored without timestamps\n30 [0] half a line\n"; out.String() != want {
		t.Errorf("TextPrinter output =\n%s\nwant\n%s", out.String(), want)
	}
}
