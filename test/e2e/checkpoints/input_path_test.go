package checkpoints

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/taskenv"
)

func TestRecordedInputPathOpensInLaterAttemptsAndJobs(t *testing.T) {
	if !taskenv.ProbeWorkdirMount(taskenv.MakeShortLinkDir()) {
		t.Skip("the test needs root and mount namespaces")
	}
	c := startWithInput(t)
	tools := filepath.Join(t.TempDir(), "tools")
	c.Must(os.Mkdir(tools, 0o755))
	c.Must(os.WriteFile(filepath.Join(tools, "wait"), []byte("#!/bin/sh\necho \"started $0\"\nexec sleep 600\n"), 0o755))
	c.MustRun("data", "push", "--copies", "1", tools, "tools")
	runJobFile(t, c, `name: train
resources: {cpu: 100m}
retries: 1
inputs: [corpus]
checkpoint: {path: out}
outputs: [{path: final, artifact: adapter}]
command: |
  set -e
  if [ $LLMOS_EPOCH = 1 ]; then
    mkdir out/.new
    realpath $LLMOS_INPUTS/corpus/part-0 >out/.new/base
    ln -s $LLMOS_INPUTS/corpus/part-1 out/.new/link
    mv out/.new out/step-1
    printf x 1<>$LLMOS_INPUTS/corpus/part-0 || true
    exit 1
  fi
  test $(head -c 1 $(cat out/step-1/base))$(head -c 1 out/step-1/link) = ab
  cp -a out/step-1 final
`)
	job := filepath.Join(t.TempDir(), "job.yaml")
	const spec = `{name: load, resources: {cpu: 100m}, workdir: /, inputs: [corpus, adapter, tools],
  command: ['${LLMOS_INPUTS}/tools/wait']}`
	c.Must(os.WriteFile(job, []byte(spec), 0o644))
	c.MustRun("run", job)
	c.WaitForLog("load", "started /run/llmos/task/inputs/tools/wait")
	const read = `cd $LLMOS_INPUTS/adapter; echo "read $(head -c 1 $(cat base))$(head -c 1 link)"`
	c.WaitForOutput("read ab", "exec", "load", "--", "sh", "-c", read)
}
