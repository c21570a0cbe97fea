package laptop

import (
	"context"
	"testing"

	"llmos/test/harness/rig"
)

func TestUploadedCodeRunsInContainer(t *testing.T) {
	if testing.Short() {
		t.Skip("starting Docker takes several seconds")
	}
	if reason := rig.EngineSkipReason("docker"); reason != "" {
		t.Skip(reason)
	}
	engine, err := rig.StartEngine(context.Background(), "docker")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := engine.Remove(); err != nil {
			t.Error(err)
		}
	})
	l := startLaptop(t, 1, "--engine", engine.Socket)
	l.writeProjectFiles("main.sh", "echo written in a container > result.txt\n")
	// The second image sets its own working directory.
	for name, image := range map[string]string{"plain": rig.EngineImage, "custom": rig.EngineCustomImage} {
		l.runCLI("run", "--follow", "--name", name, "--image", image, "--code", "upload", "--", "sh", "main.sh").checkOutput(0)
		l.runCLI("pull", name, name).checkOutput(0)
		l.runProgram("", "cat", name+"/result.txt").checkOutput(0, "written in a container")
	}
	const pipeline = `echo 'echo edited in a container' > main.sh; "$LLMOS_PROGRAM" run --follow --image "$LLMOS_IMAGE" -- sh main.sh`
	l.runCLI("run", "--follow", "--may", "submit", "--image", rig.EngineImage, "--code", "upload", "--", "sh", "-c", pipeline).
		checkOutput(0, "edited in a container", "!warning")
}
