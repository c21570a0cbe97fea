package laptop

import "testing"

func TestSweepWithoutItsMetricProvidesNoOutput(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("tune.yaml", `name: tune
command: echo weights >model; echo @llmos step=1 loss=1e9
sweep: {grid: {lr: [1, 2]}, metric: val_loss}
outputs: [{path: model, artifact: model, tag: best}]
`, "export.yaml", "{name: export, command: 'true', after: [tune], inputs: [model]}")
	l.runCLI("run", "tune.yaml", "export.yaml").checkOutput(0)
	l.runCLI("wait", "export")
	l.runCLI("why", "export").checkOutput(0, "input model is missing", "has no value for val_loss")
	l.runCLI("why", "tune").checkOutput(0, "the sweep has no best run", "has no value for val_loss")
	l.runCLI("runs", "tune").checkOutput(0, "No best run", "1e+09")
}
