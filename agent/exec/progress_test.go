package exec

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"llmos/proto/taskconventions"
)

func TestProgressLinesAreParsed(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"@llmos step=120 steps=400 loss=1.8312 tokens_per_s=5400", "120/400 map[loss:1.8312 tokens_per_s:5400]"},
		{"@llmos step=3", "3/0 map[]"},
		{"@llmos step=x loss=NaN steps=-1 what =3 ok=1e3", "0/0 map[ok:1000]"},
		{"@llmos\tstep=1", "1/0 map[]"},
		{"@llmosstep=1", ""},
		{"@llmos", ""},
		{" @llmos step=1", ""},
		{"step=1", ""},
	} {
		got := ""
		if p, ok := parseProgress(c.line); ok {
			got = fmt.Sprintf("%d/%d %v", p.Step, p.Steps, p.Values)
		}
		if got != c.want {
			t.Errorf("the line %q was parsed as the progress %q, want %q", c.line, got, c.want)
		}
	}
}

// The scanner must report the same progress however the output is split into writes.
func TestProgressScannerHandlesSplitWrites(t *testing.T) {
	text := "hello\n@llmos step=1\nx @llmos step=9\n@llmos " + strings.Repeat("y", 2*taskconventions.MaxProgressLineBytes) + " step=8\n@llmos step=2\r\n@llmos step=3"
	rapid.Check(t, func(t *rapid.T) {
		var got []int64
		s := &progressScanner{onProgress: func(p Progress) { got = append(got, p.Step) }, onCheckpoint: func(CheckpointNotice) {}}
		for rest := text; rest != ""; {
			n := rapid.IntRange(1, min(len(rest), 3000)).Draw(t, "piece")
			s.scan([]byte(rest[:n]))
			rest = rest[n:]
		}
		if fmt.Sprint(got) != "[1 9 2]" {
			t.Fatalf("the scanner reported the steps %v, want [1 9 2]", got)
		}
	})
}

func TestProgressAppearsInTaskStatus(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	gate := makeFIFO(t)
	h := mustStartTask(t, d, dir, shellSpec(dir, "for i in 1 2 3 4 5; do echo @llmos step=$i steps=5; done; read x < "+gate))
	p := waitForStatus(t, h, "the expected progress", func(s Status) bool { return s.Progress != nil && s.Progress.Step == 5 }).Progress
	if p.Steps != 5 || p.TimeMS == 0 {
		t.Errorf("the task status has the progress %+v, want Steps = 5 and a timestamp", p)
	}
	unblockFIFO(t, gate)
	waitForTaskExit(t, h)
}
