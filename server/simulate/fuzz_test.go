package simulate_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/proto/fault"
	"llmos/server/simulate"
)

// checkTraceIsValidOrRejected checks that ReadTrace returns either valid jobs in submit order or a
// *fault.Error.
func checkTraceIsValidOrRejected(t *testing.T, text string) {
	got, err := simulate.ReadTrace("f", strings.NewReader(text))
	var f *fault.Error
	if err != nil && !errors.As(err, &f) {
		t.Fatalf("ReadTrace() returned %v, want a *fault.Error", err)
	}
	if err != nil {
		return
	}
	last := int64(0)
	for i, j := range got.Jobs {
		switch {
		case i > 0 && j.Submit < last, j.Submit < 0, j.Duration < 1, j.Tasks < 1, j.GPUs < 0, j.GPUMilli < 0, j.GPUMilli > 1000,
			(j.GPUs == 0) != (j.GPUMilli == 0), j.GPUs > 1 && got.Format == simulate.FormatOpenb && j.GPUMilli < 1000, j.CPUMilli < 0, j.MemoryBytes < 0:
			t.Fatalf("ReadTrace() returned job %d = %+v, want valid values in submit order", i, j)
		}
		last = j.Submit
	}
}

// addSeedFile seeds a fuzz target with a testdata file, and with only its header line.
func addSeedFile(f *testing.F, name string) {
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(string(text))
	f.Add(strings.SplitAfter(string(text), "\n")[0])
}

func FuzzPhilly(f *testing.F) {
	addSeedFile(f, "philly.csv")
	f.Fuzz(checkTraceIsValidOrRejected)
}

func FuzzOpenb(f *testing.F) {
	addSeedFile(f, "openb.csv")
	f.Fuzz(checkTraceIsValidOrRejected)
}

func FuzzPollux(f *testing.F) {
	addSeedFile(f, "pollux.csv")
	f.Fuzz(checkTraceIsValidOrRejected)
}

func FuzzHistory(f *testing.F) {
	addSeedFile(f, "history.csv")
	f.Add(`{"id":"j-1","user":"a","submit":1700000000,"start":1700000001.5,"end":1700000002,"tasks":1,"gpus":1,"share":500}`)
	f.Fuzz(checkTraceIsValidOrRejected)
}

func FuzzNodes(f *testing.F) {
	addSeedFile(f, "nodes.csv")
	f.Fuzz(func(t *testing.T, text string) {
		nodes, err := simulate.ReadNodes("f", strings.NewReader(text))
		var fault *fault.Error
		if err != nil && !errors.As(err, &fault) {
			t.Fatalf("ReadNodes() returned %v, want a *fault.Error", err)
		}
		if err == nil && len(nodes) == 0 {
			t.Fatal("ReadNodes() succeeded with no nodes, want an error")
		}
		for _, n := range nodes {
			if n.CPUMilli < 1 || n.MemoryBytes < 1 || n.GPUs < 0 {
				t.Fatalf("ReadNodes() returned the node %+v, want positive CPU and memory and a non-negative GPU count", n)
			}
		}
	})
}
