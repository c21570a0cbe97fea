package e2e

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fakes3"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// runInVolume runs a shell command in the directory of a volume, and returns the job's output.
func runInVolume(t *testing.T, c *testCluster, volume, command string) (output string) {
	t.Helper()
	return mustRunCombined(t, c, "run", "--follow", "--workdir", "/", "--volume", volume, "--",
		"sh", "-c", "cd $LLMOS_VOLUME_"+strings.ToUpper(volume)+" && "+command)
}

// waitUntilInStore waits until the store has the files that the last job has left in a volume.
func waitUntilInStore(t *testing.T, c *testCluster, volume string) {
	t.Helper()
	wait.For(t, "the store to have volume "+volume, func() bool {
		var list struct {
			Volumes []struct {
				Volume   struct{ Writer any }
				Versions []struct {
					Store struct {
						StoredMS int64 `json:"stored_ms,string"` // 0 during the upload
					}
				}
			}
		}
		c.Must(json.Unmarshal([]byte(mustRun(t, c, "volume", "ls", volume, "-o", "json")), &list))
		v := list.Volumes[0]
		return v.Volume.Writer == nil && len(v.Versions) > 0 && v.Versions[0].Store.StoredMS > 0
	})
}

// storedObjects returns the number and the total size of the files below dir whose path contains part.
func storedObjects(dir, part string) (count int, bytes int64) {
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.Contains(path, part) {
			return nil // a sweep may be deleting files
		}
		if info, err := e.Info(); err == nil {
			count++
			bytes += info.Size()
		}
		return nil
	})
	return count, bytes
}

// replaceOnlyAgent removes the first agent for good, and adds a new one.
func replaceOnlyAgent(t *testing.T, c *testCluster) {
	t.Helper()
	wait.For(t, "the removal of the node", func() bool { return runCLI(t, c, "nodes", "rm", "--force", c.Agents[0].Name).code == 0 })
	_, err := c.AddAgent(c.Ctx, 1)
	c.Must(err)
	c.WaitForOutput(c.Agents[1].Name, "nodes")
}

func TestRestoredClusterGetsVolumesAndCodeFromStore(t *testing.T) {
	skipIfShort(t)
	store := t.TempDir()
	c := startClusterWith(t, rig.Config{Servers: 1, Agents: 1, NoSharedDir: true}, testTimeout)
	mustRun(t, c, "volume", "create", "db")
	runInVolume(t, c, "db", "head -c 8000000 /dev/urandom > large; echo first > note")
	mustRun(t, c, "queue", "apply", writeTempFile(t, "queues.yaml", "queues: [{name: default, store: "+store+"}]\n"))
	waitUntilInStore(t, c, "db")

	t.Chdir(filepath.Dir(writeTempFile(t, "train.sh", "echo the code has run\n")))
	mustRunCombined(t, c, "run", writeTempFile(t, "gate.yaml", "name: gate\nworkdir: /\nlost_after: 5s\ncommand: sleep 600\n"))
	mustRunCombined(t, c, "run", "--name", "train", "--code", "upload", "--after", "gate:any", "--", "sh", "train.sh")
	wait.For(t, "the store to have the code", func() bool { n, _ := storedObjects(store, ".json"); return n == 2 })
	backup := filepath.Join(t.TempDir(), "cluster.backup")
	mustRun(t, c, "backup", backup)
	t.Setenv("LLMOS_RECOVERY_KEY", strings.TrimSpace(mustRun(t, c, "backup", "key")))

	blocks, _ := filepath.Glob(store + "/@clusters/*/@shared/_volume.*/objects/*")
	before := map[string]os.FileInfo{}
	for _, path := range blocks {
		if info, err := os.Stat(path); err == nil && info.Size() > 1<<20 {
			before[path] = info
		}
	}
	runInVolume(t, c, "db", "echo second > note")
	waitUntilInStore(t, c, "db")
	wait.For(t, "the first version to leave the store", func() bool { n, _ := storedObjects(store, ".json"); return n == 2 })
	for path, old := range before {
		if now, err := os.Stat(path); err != nil || !os.SameFile(old, now) {
			t.Errorf("the second version does not reuse %s (%v)", path, err)
		}
	}
	if _, bytes := storedObjects(store, "_volume."); len(before) == 0 || bytes > 9_000_000 {
		t.Errorf("the store has %d bytes in %d large blocks, want one copy of the large file", bytes, len(before))
	}
	mustRun(t, c, "volume", "create", "late", "--personal")
	runInVolume(t, c, "late", "echo after the backup > note")
	waitUntilInStore(t, c, "late")

	c.Agents[0].KillHost()
	c.Servers[0].Kill()
	_, _, err := c.Restore(c.Ctx, backup)
	c.Must(err)
	mustRunCombined(t, c, "resume") // a paused cluster marks no node as lost
	replaceOnlyAgent(t, c)
	c.WaitForOutput("late", "volume", "ls")
	mustRunCombined(t, c, "volume", "recover", "db", "--yes")
	mustRunCombined(t, c, "volume", "recover", "late", "--yes")
	_ = runCLI(t, c, "stop", "gate") // the job may have ended with its node
	c.WaitForLog("train", "the code has run")
	for volume, want := range map[string]string{"db": "second", "late": "after the backup"} {
		if out := runInVolume(t, c, volume, "cat note"); !strings.Contains(out, want) {
			t.Errorf("a job in volume %s printed %q, want %q", volume, out, want)
		}
		mustRunCombined(t, c, "volume", "rm", volume, "--yes")
	}
	wait.NoError(t, func() error {
		if n, _ := storedObjects(store, "_volume."); n > 0 {
			listing := mustRunCombined(t, c, "volume", "ls")
			return fmt.Errorf("the store has %d objects of removed volumes; the cluster lists:\n%s", n, listing)
		}
		return nil
	})
}

func TestVolumeInBucketOutlivesAllNodes(t *testing.T) {
	skipIfShort(t)
	bucket := fakes3.NewBucket(t)
	c := startCluster(t, 1, 1, "")
	mustRun(t, c, "queue", "apply", writeTempFile(t, "queues.yaml", "queues: [{name: default, store: '"+bucket+"'}]\n"))
	mustRun(t, c, "volume", "create", "db")
	runInVolume(t, c, "db", "echo the only state > note")
	waitUntilInStore(t, c, "db")
	c.Agents[0].KillHost()
	replaceOnlyAgent(t, c)
	if out := runInVolume(t, c, "db", "cat note"); !strings.Contains(out, "the only state") {
		t.Errorf("the job printed %q, want the stored note", out)
	}
	dest := filepath.Join(t.TempDir(), "pulled")
	mustRunCombined(t, c, "volume", "pull", "db", dest, "--version", "1") // needs a copy on a node
	requireFileContent(t, filepath.Join(dest, "note"), "the only state\n")
}
