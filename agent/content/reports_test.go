package content

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// TestLostReplicaReportDescribesCorruption truncates a replica. The first loss report must describe the
// damage, whichever goroutine sends the report.
func TestLostReplicaReportDescribesCorruption(t *testing.T) {
	for name, report := range map[string]func(*Manager, *pb.Checkpoint){
		"repair loop": func(v *Manager, _ *pb.Checkpoint) { v.reportDamagedRefs() },
		"second reader": func(v *Manager, c *pb.Checkpoint) {
			v.ReportCorrupt(checkpoint.Digest(c.ManifestSha256), "a part is missing")
		},
		"fetch loop with a surplus replica": func(v *Manager, c *pb.Checkpoint) {
			v.reconcileHolding(&pb.Holding{Checkpoint: c, Held: true, Spare: true}, checkpoint.Digest(c.ManifestSha256))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newManagerHarness(t)
			v := r.manager
			c := addCheckpointToManager(t, v, testCheckpointKey, "ten bytes.")
			d := checkpoint.Digest(c.ManifestSha256)
			files, _ := filepath.Glob(filepath.Join(v.dir, "objects", "*", "[0-9]*"))
			if len(files) != 1 {
				t.Fatalf("the store has the data files %v, want exactly 1", files)
			}
			if err := errors.Join(os.Chmod(files[0], 0o600), os.Truncate(files[0], 7)); err != nil {
				t.Fatal(err)
			}
			if err := v.Store.Verify(context.Background(), d); !errors.Is(err, checkpoint.ErrCorrupt) {
				t.Fatalf("Verify() returned %v, want ErrCorrupt", err)
			}
			report(v, c)
			const want = "the copy is corrupt: integrity check failed: a data file is 7 bytes long, expected 10"
			if got := r.takeReports(); len(got) != 1 || !got[0].Lost || got[0].Reason != want {
				t.Errorf("the reports are %v; want one loss with the reason %q", got, want)
			}
		})
	}
}
