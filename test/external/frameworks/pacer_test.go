package frameworks

import (
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
)

// pacer limits how far a job trains, so that the job cannot finish before the test has injected
// its failures. An example's checkpoints must be at most 10% of its steps apart.
type pacer struct {
	t         *testing.T
	limitFile string
	percent   int // share of the steps that the job may run
}

// newPacer makes the job run its Python script through testdata/paced.py.
func newPacer(t *testing.T, spec *pb.JobSpec) *pacer {
	t.Helper()
	script, err := filepath.Abs("testdata/paced.py")
	if err != nil {
		t.Fatal(err)
	}
	p := &pacer{t: t, limitFile: filepath.Join(t.TempDir(), "limit")}
	for _, role := range spec.Roles {
		role.Command = slices.Insert(role.Command, 1, script, p.limitFile)
	}
	p.allowPercent(10)
	return p
}

// allowPercent lets the job run a further share of its steps.
func (p *pacer) allowPercent(more int) {
	p.t.Helper()
	if p.percent+more >= 100 {
		p.t.Fatalf("the job may run %d%% of its steps, want less than 100%% until the last failure", p.percent+more)
	}
	p.setLimit(p.percent + more)
}

// allowFinish lets the job run all of its steps.
func (p *pacer) allowFinish() {
	p.t.Helper()
	p.setLimit(100)
}

func (p *pacer) setLimit(percent int) {
	p.t.Helper()
	p.percent = percent
	if err := atomicfile.WriteUnsynced(p.limitFile, []byte(strconv.Itoa(percent)), 0o644); err != nil {
		p.t.Fatal(err)
	}
}
