package upgrade

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/wait"
)

// This file writes sample files to volumes, and compares the files that jobs and downloads get.

const firstVersionWithVolumes = 10

const (
	// createFilesScript creates the sample files. The archives in testdata contain these files, so do not change them.
	createFilesScript = `umask 022; mkdir -m 750 dir empty
echo small >dir/small; chmod 640 dir/small; ln dir/small hard; ln -s dir/small link
yes llmos | head -c 3000000 >large; echo true >tool; chmod 755 tool; touch -d @1700000000 dir/small large tool`

	// listFilesScript prints the mode of each entry. For a file, it adds the link count, modification time, checksum and size.
	listFilesScript = `find . -mindepth 1 -type d -printf '%P %M\n' -o -type l -printf '%P -> %l\n' \
-o -printf '%P %M %n %Ts ' -exec sh -c 'cksum <"$0"' {} ';' | LC_ALL=C sort`

	// sampleFiles is the output of listFilesScript after createFilesScript.
	sampleFiles = `dir drwxr-x---
dir/small -rw-r----- 2 1700000000 70640329 6
empty drwxr-x---
hard -rw-r----- 2 1700000000 70640329 6
large -rw-r--r-- 1 1700000000 59964811 3000000
link -> dir/small
tool -rwxr-xr-x 1 1700000000 2469621148 5
`

	// addFileScript creates the file that addedFile describes. That file sorts before the sample files.
	addFileScript = "echo added >added; chmod 600 added; touch -d @1750000000 added"
	addedFile     = "added -rw------- 1 1750000000 4231667988 6\n"
)

// inVolume returns a task script that runs script in the directory of a volume, and stops at the first error.
func inVolume(volume, script string) string {
	return "set -e; cd $LLMOS_VOLUME_" + strings.ToUpper(volume) + "; " + script
}

// runInVolume runs script in a job that mounts the volume, and returns the job's output.
func runInVolume(c *fixture.Cluster, volume, script string) string {
	return c.MustRun("run", "--follow", "--cpu", "10m", "--workdir", "/", "--volume", volume, "--", "sh", "-c", inVolume(volume, script))
}

// runLocally runs script in dir, and returns the script's output.
func runLocally(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the script %q failed in %s: %v: %s", script, dir, err, out)
	}
	return string(out)
}

// pullFiles downloads a volume, and lists the files below its directory subdir.
func pullFiles(t *testing.T, c *fixture.Cluster, volume, subdir string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "pulled")
	c.MustRun("volume", "pull", volume, dir)
	return runLocally(t, filepath.Join(dir, subdir), listFilesScript)
}

// waitForStoredFiles waits until a download of the volume has the wanted files below its directory subdir.
func waitForStoredFiles(t *testing.T, c *fixture.Cluster, volume, subdir, want string) {
	t.Helper()
	wait.NoError(t, func() error {
		dir := filepath.Join(t.TempDir(), "pulled")
		if _, err := c.Run(c.Ctx, "volume", "pull", volume, dir); err != nil {
			return err
		}
		if got := runLocally(t, filepath.Join(dir, subdir), listFilesScript); got != want {
			return fmt.Errorf("the pulled volume %s has:\n%swant:\n%s", volume, got, want)
		}
		return nil
	})
}

func checkFiles(t *testing.T, subject, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s has:\n%swant:\n%s", subject, got, want)
	}
}
