package fsm

import (
	"slices"
	"testing"
)

func TestRestoredVolumeContinuesWithNewestVersion(t *testing.T) {
	placed := []string{"volume create db", "volume-job first db cpu=100", "plan first-1 1 n-a"}
	lost := slices.Concat(placed, []string{"report n-a LOST first-1.e1.r0", "nodestate n-a LOST"})
	const copyReported = "volume-copy n-b db version=1 files=x"
	for name, test := range map[string]struct {
		beforeBackup, afterRestore []string
		want                       uint64
	}{
		"the lease in the backup has ended": {
			beforeBackup: placed,
			afterRestore: []string{copyReported},
			want:         1,
		},
		"its node has deleted the directory": {
			beforeBackup: placed,
			afterRestore: []string{"report n-a STOPPED first-1.e1.r0", "volume-report n-a db UNUSED first-1.e1.r0 lease=1", copyReported},
			want:         1,
		},
		"a later writer is reported first, and then lost": {
			beforeBackup: placed[:1],
			afterRestore: []string{"volume-report n-a db IN_USE second-1.e1.r0 lease=2", copyReported, "nodestate n-a LOST"},
			want:         1,
		},
		"a user has given up the lease": {
			beforeBackup: slices.Concat(lost, []string{"volume recover db"}),
			afterRestore: []string{copyReported},
			want:         0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newRestoredScenario(t, test.beforeBackup...)
			for _, line := range append(test.afterRestore, "volume recover db") {
				if got := k.runLine(line); got != "ok\n" {
					t.Fatalf("%q returned %q, want ok", line, got)
				}
			}
			if v := k.volumeNamed("db"); v.Version != test.want || v.Writer != nil {
				t.Errorf("the recovered volume is %s, want version %d and no writer", k.runLine("volumes"), test.want)
			}
		})
	}
}
