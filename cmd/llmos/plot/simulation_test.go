package plot_test

import (
	"os"
	"testing"

	"llmos/cmd/llmos/plot"
	"llmos/server/simulate"
)

func TestSampleTraceOfEveryFormatHasCharts(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"philly.csv", "openb.csv", "pollux.csv", "history.csv"} {
		f, err := os.Open("../../../server/simulate/testdata/" + name)
		must(err)
		defer f.Close()
		trace, err := simulate.ReadTrace(name, f)
		must(err)
		nodes, err := simulate.ParseClusterShape("8x8xH100-80GB")
		must(err)
		nodes[7].Model = "V100M16"
		result, err := simulate.Run(t.Context(), simulate.Options{Nodes: nodes, Jobs: trace.Jobs})
		must(err)
		files, err := plot.WriteSimulationCharts(t.Context(), t.TempDir(), []*simulate.Result{result})
		if err != nil || len(files) != 8 {
			t.Errorf("%s: WriteSimulationCharts() wrote %d files with error %v, want 8 files", name, len(files), err)
		}
	}
}
