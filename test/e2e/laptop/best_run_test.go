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

func TestSweepTagsBestStoredModel(t *testing.T) {
	l := startLaptop(t, 1)
	l.writeProjectFiles("train.sh", `report() { for error in "$@"; do echo "@llmos error=$error"; done; }
case $LLMOS_PARAM_RUN in
steady) report 5 3 ;;
unstable) report 2 9 ;;
restarted) case $LLMOS_TASK_ID in *.e1.*) report 1; exit 1 ;; esac; report 4 ;;
esac
mkdir out; touch out/$LLMOS_PARAM_RUN
`, "tune.yaml", `command: [sh, train.sh]
code: upload
retries: 1
sweep: {grid: {run: [steady, unstable, restarted]}, stored_model: best}
outputs: [{path: out, artifact: model, tag: best}]
`)
	l.runCLI("run", "--wait", "--name=best", "tune.yaml").checkOutput(0)
	l.checkArtifactFiles("model:best", "unstable")

	l.runCLI("run", "--wait", "--name=last", "--stored-model=last", "tune.yaml").checkOutput(0)
	l.checkArtifactFiles("model:best", "steady")
	const line = "Best stored model: last-1_0 (error 3), because last-1_2 did not store a model with a better value. " +
		"The sweep's tags and dependent jobs use last-1_0.\n"
	l.runCLI("runs", "last").checkOutput(0, "Best run: last-1_2 ", line)
	if r := l.runCLI("runs", "-o", "json", "last").checkOutput(0); r.stderr != line {
		t.Errorf("llmos runs -o json printed %q on standard error, want %q", r.stderr, line)
	}
	l.runCLI("run", "--stored-model=first", "tune.yaml").checkOutput(2, `invalid stored model "first"`)
}
