package laptop

import (
	"context"
	"testing"

	"llmos/test/rig"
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
	l := start(t, 1, "--engine", engine.Socket)
	l.write("main.sh", "echo written in a container > result.txt\n")
	// The second image sets its own working directory.
	for name, image := range map[string]string{"plain": rig.EngineImage, "custom": rig.EngineCustomImage} {
		l.llmos("run", "--follow", "--name", name, "--image", image, "--code", "upload", "--", "sh", "main.sh").expect(0)
		l.llmos("pull", name, name).expect(0)
		l.run("", "cat", name+"/result.txt").expect(0, "written in a container")
	}
}
