package audit

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

// BenchmarkLine measures the writer goroutine's cost to produce the audit line for one job
// submission.
func BenchmarkLine(b *testing.B) {
	c, r := submitJobCommand(1), &pb.Result{Index: 1, JobId: "train-1"}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := newChangeLine(1, 0, 1000, c, r).appendJSONLine(nil); err != nil {
			b.Fatal(err)
		}
	}
}
