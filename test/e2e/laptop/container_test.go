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

func TestBusyVolumeOfContainerIsSaved(t *testing.T) {
	if testing.Short() {
		t.Skip("starting a container runtime takes several seconds")
	}
	for _, runtime := range []string{"docker", "podman"} {
		t.Run(runtime, func(t *testing.T) {
			if reason := rig.EngineSkipReason(runtime); reason != "" {
				t.Skip(reason)
			}
			engine, err := rig.StartEngine(context.Background(), runtime)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := engine.Remove(); err != nil {
					t.Error(err)
				}
			})
			l := startLaptop(t, 1, "--engine", engine.Socket)
			l.runCLI("volume", "create", "db").checkOutput(0)
			const count = "echo 1 >a; echo 1 >b; echo started; while :; do echo x >>a; echo x >>b; done"
			l.runInVolume(count, "--name", "writer", "--image", rig.EngineImage).checkOutput(0)
			l.WaitForLog("writer", "started")
			l.runCLI("volume", "save", "db").checkOutput(0, "version 1")
			l.runCLI("volume", "save", "db").checkOutput(0, "version 2") // the container has resumed
			l.runCLI("volume", "pull", "db", "--version", "2", "saved").checkOutput(0)
			l.runProgram("", "sh", "-ec", "cd saved; lead=$(($(wc -l <a) - $(wc -l <b))); [ $lead = 0 ] || [ $lead = 1 ]").checkOutput(0)
			l.runCLI("stop", "writer").checkOutput(0)
		})
	}
}
