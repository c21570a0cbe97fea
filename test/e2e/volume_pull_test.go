package e2e

import (
	"bufio"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestVolumePullWaitsForStoppingJob(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	c.MustRun("volume", "create", "notes")
	dir := t.TempDir()
	release := filepath.Join(dir, "release")
	const script = `trap 'until [ -e "$0" ]; do sleep 0.05; done; echo last > $LLMOS_VOLUME_NOTES/log; exit' TERM
sleep 600 & echo ready; wait`
	c.MustRun("run", "--name", "writer", "--volume", "notes", "--grace", "10m", "--", "sh", "-c", script, release)
	c.WaitUntilReady("writer")
	c.MustRun("stop", "writer")

	pull := c.Command(c.Ctx, "volume", "pull", "notes", filepath.Join(dir, "pulled"))
	stderr, err := pull.StderrPipe()
	c.Must(err)
	c.Must(pull.Start())
	notice, _ := bufio.NewReader(stderr).ReadString('\n')
	if want := "waiting: volume notes is in use by job writer-1 on node agent1, which is stopping the job\n"; notice != want {
		t.Errorf("llmos volume pull printed %q, want %q", notice, want)
	}
	c.Must(os.WriteFile(release, nil, 0o644))
	c.Must(pull.Wait())
	if got, err := os.ReadFile(filepath.Join(dir, "pulled", "log")); string(got) != "last\n" {
		t.Errorf("the pulled file has the text %q (error: %v), want the job's last write", got, err)
	}
}

func TestVolumePullResolvesDirectoryAsTheKernelDoes(t *testing.T) {
	skipIfShort(t)
	c := startCluster(t, 1, 1, "none")
	c.MustRun("volume", "create", "notes")
	dir := t.TempDir()
	c.Must(os.MkdirAll(filepath.Join(dir, "real", "child"), 0o755))
	c.Must(os.Symlink("real/child", filepath.Join(dir, "link")))
	for path, want := range map[string]string{"slash/": "slash", "a/b//": "a/b", "link/../new/up": "real/new/up"} {
		c.MustRun("volume", "pull", "notes", dir+"/"+path)
		if entries, err := os.ReadDir(filepath.Join(dir, want)); err != nil || len(entries) > 0 {
			t.Errorf("after a pull to %s, %s has the entries %v (error: %v), want an empty directory", path, want, entries, err)
		}
	}
	for path, want := range map[string]string{
		"": "llmos: the name of the directory is empty\nhint: name a directory, or omit the argument",
		dir + "/new/..": "llmos: cannot resolve the directory: lstat " + dir + "/new: no such file or directory" +
			"\nhint: name the directory without ..",
	} {
		s := runCLI(t, c, "volume", "pull", "notes", path)
		if s.code != 2 || strings.TrimSpace(s.stderr) != want {
			t.Errorf("a pull to %q exited with code %d and printed %q, want code 2 and %q", path, s.code, s.stderr, want)
		}
	}
}
