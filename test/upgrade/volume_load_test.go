package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
)

// This file keeps a volume in use during a rolling upgrade.

const heldVolume = "database"

// startVolumeWriter starts a task that writes the sample files to a new volume. The task then runs until the
// returned function is called. That function lets the task add a file, and checks that the volume has all files.
func (r *rollingUpgrade) startVolumeWriter() (finishAndCheck func()) {
	if r.base.StateVersion < firstVersionWithVolumes {
		return func() {}
	}
	finishFile := filepath.Join(r.c.SharedDir(), "finish-volume-writer")
	script := fmt.Sprintf("%s; echo written; until [ -e %s ]; do sleep 1; done; %s", createFilesScript, finishFile, addFileScript)
	r.c.MustRun("volume", "create", heldVolume, "--size", "1Gi")
	r.c.MustRun("run", "--name", "writer", "--cpu", "10m", "--workdir", "/", "--volume", heldVolume,
		"--", "sh", "-c", inVolume(heldVolume, script))
	r.c.WaitForStdout("written", "logs", "writer")
	return func() {
		r.c.Must(os.WriteFile(finishFile, nil, 0o644))
		r.c.MustRun("wait", "writer")
		waitForStoredFiles(r.t, r.c, heldVolume, ".", addedFile+sampleFiles)
		checkFiles(r.t, "the mounted volume", runInVolume(r.c, heldVolume, listFilesScript), addedFile+sampleFiles)
	}
}
