package exec

import (
	"fmt"
	"strings"
	"testing"
)

func TestCheckpointNoticeLinesAreParsed(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"@llmos checkpoint step=1200 path=ckpt/step-1200", "1200 ckpt/step-1200"},
		{"@llmos checkpoint path=my folder/a b step=3", "-1 my folder/a b step=3"},
		{"@llmos\tcheckpoint\tstep=7\tpath=x", "7 x"},
		{"@llmos checkpoint step=-2 path=x", "-1 x"},
		{"@llmos checkpoint step=5", ""},
		{"@llmos checkpoint step=5 path=", ""},
		{"@llmos checkpoints step=5 path=x", ""},
		{"@llmos step=5 path=x", ""},
		{"@llmos checkpoint path=" + strings.Repeat("x", maxCheckpointPathBytes+1), ""},
		{"@llmos checkpoint path=\xff", ""},
	} {
		var got string
		progress := false
		s := &progressScanner{onProgress: func(Progress) { progress = true }, onCheckpoint: func(t CheckpointNotice) { got = fmt.Sprintf("%d %s", t.Step, t.Path) }}
		s.handleLine(c.line)
		if got != c.want {
			t.Errorf("handleLine(%q) reported the checkpoint notice %q, want %q", c.line, got, c.want)
		}
		if is := strings.HasPrefix(c.line, "@llmos step") || strings.HasPrefix(c.line, "@llmos checkpoints"); progress != is {
			t.Errorf("handleLine(%q) reported progress = %v, want %v", c.line, progress, is)
		}
	}
}

// TestCheckpointNoticesAppearInTaskStatus checks that a task's final status contains its most
// recent checkpoint notices, with sequence numbers.
func TestCheckpointNoticesAppearInTaskStatus(t *testing.T) {
	d := newTestDriver(t)
	dir := newTaskDir(t, d)
	h := mustStartTask(t, d, dir, shellSpec(dir, "echo @llmos step=4 steps=9; for i in 1 2 3 4 5 6 7 8 9 10; do echo @llmos checkpoint step=$i path=ckpt/$i; done"))
	var last Status
	for s := range h.Updates() {
		last = s
	}
	if n := len(last.Checkpoints); n != maxCheckpointNotices || last.Checkpoints[0].Number != 3 || last.Checkpoints[n-1].TimeNS == 0 ||
		last.Checkpoints[n-1] != (CheckpointNotice{Number: 10, Step: 10, Path: "ckpt/10", TimeNS: last.Checkpoints[n-1].TimeNS}) {
		t.Errorf("the task status has the checkpoint notices %+v, want notices 3 to 10 with timestamps", last.Checkpoints)
	}
	if last.Progress == nil || last.Progress.Steps != 9 {
		t.Errorf("the task status has the progress %+v, want Steps = 9", last.Progress)
	}
}
