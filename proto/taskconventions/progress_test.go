package taskconventions

import (
	"slices"
	"strings"
	"testing"
)

func TestProgressMetricNamesAreValidUTF8(t *testing.T) {
	var names []string
	ParseProgressLine("@llmos step=1 lo\xffss=2 précision=3", func(name string, _ int64, _ float64) { names = append(names, name) })
	if want := []string{"step", "lo\ufffdss", "précision"}; !slices.Equal(names, want) {
		t.Errorf("ParseProgressLine() reported the names %q, want %q", names, want)
	}
}

func TestProgressScannerFindsLinesAfterPartialOutput(t *testing.T) {
	longest := "@llmos a=" + strings.Repeat("1", MaxProgressLineBytes-len("@llmos a="))
	for _, c := range []struct{ before, line, after string }{
		{"", "@llmos step=1", "\n"},
		{"", "@llmos step=1", "\r\n"},
		{"\r 10%|#  |\r        \r", "@llmos step=1", "\r 20%|## |"},
		{"\r 10%|#  | [3.1it/s] ", "@llmos step=1 loss=nan", "\n"},
		{"root@llmos: ", "@llmos evaluating", "\n"},
		{"saving...", "@llmos checkpoint step=1 path=my dir/@llmos a=1", "\n"},
		{strings.Repeat(".", 3*MaxProgressLineBytes), longest, "\n"},
		{"", longest, "\n"},
		{longest + "1\n", "", ""},
		{"print @llmos step=1 to report progress\n", "", ""},
		{"print @llmos checkpoint step=N path=PATH\n", "", ""},
		{"echo '@llmos checkpoint step=1 path=a'\n", "", ""},
		{"[12] @llmos step=1\n", "", ""},
		{"root@llmos \nroot@llmos ls\n", "", ""},
		{"@llmos step=1", "", ""},
	} {
		output := c.before + c.line + c.after
		var want []string
		if c.line != "" {
			want = []string{c.line}
		}
		for _, size := range []int{1, 2, 7, MaxProgressLineBytes, len(output)} {
			var s ProgressScanner
			var got []string
			offset := 0
			for chunk := range slices.Chunk([]byte(output), size) {
				s.Scan(chunk, func(line string, end int) {
					got = append(got, line)
					if wantEnd := len(c.before) + len(c.line) + 1; offset+end != wantEnd {
						t.Errorf("Scan(%.80q) in chunks of %d reported a line end at %d, want %d", output, size, offset+end, wantEnd)
					}
				})
				offset += len(chunk)
			}
			if !slices.Equal(got, want) {
				t.Errorf("Scan(%.80q) in chunks of %d found the lines %.80q, want %.80q", output, size, got, want)
			}
		}
	}
}
