package pools

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

func TestLogWithoutKeeperSurvivesItsHost(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.setPool("--min", "1", "--max", "1")
	c.waitForHosts(1, "idle")
	permanent := c.Agents[0]
	permanent.Kill()
	c.WaitForOutput("silent", "nodes", permanent.Name)
	c.write("train.yaml", "name: train\nresources: {gpus: 1}\ncommand: echo the only output\n")
	c.MustRun("run", "--wait", filepath.Join(c.commands, "train.yaml"))
	c.MustRun("pool", "set", "gpu", "--min", "0")
	c.WaitForOutput("no other node in service has 1 task log", "pool", "ls", "gpu")
	c.Must(permanent.Start())
	c.waitForHosts(0, "")
	c.WaitForOutput("the only output", "logs", "train")
}

func TestUnstoredFilesKeepTheirHostUntilForced(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.setPool("--max", "1")
	c.write("train.yaml", "name: train\nresources: {gpus: 1}\ncommand: truncate --size 257M model\n")
	c.MustRun("run", "--wait", filepath.Join(c.commands, "train.yaml"))
	c.WaitForOutput("keeps 1 unused host with 1 GPU", "status")
	if text, err := readMetrics(c.metrics); !strings.Contains(text, `llmos_pool_failing{pool="gpu"} 1`) {
		t.Errorf("the metrics have no failing pool (error: %v):\n%s", err, text)
	}
	host := c.calls("create")[0]
	c.WaitForOutput("the unstored files of 1 task (train-1.e1.r0): to download the files", "nodes", host)
	if _, err := c.Run(c.Ctx, "nodes", "rm", host); err == nil || !strings.Contains(err.Error(), "would lose the unstored files") {
		t.Errorf("llmos nodes rm returned %v, want an error that names the files", err)
	}
	c.MustRun("nodes", "rm", host, "--force")
	c.waitForHosts(0, "")
}

func TestOldUnstoredFilesDoNotKeepTheirHost(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.setPool("--max", "1")
	c.write("train.yaml", "name: train\nresources: {gpus: 1}\ncommand: truncate --size 257M model\n")
	c.MustRun("run", "--wait", filepath.Join(c.commands, "train.yaml"))
	c.WaitForOutput("keeps 1 unused host with 1 GPU", "status")
	host := filepath.Join(c.hosts, c.calls("create")[0])

	// The agent reads the end of a task again after a restart.
	pid, err := os.ReadFile(filepath.Join(host, "pid"))
	c.Must(err)
	cmdline, err := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/cmdline")
	c.Must(err)
	exitFile := filepath.Join(host, "data", "tasks", "train-1.e1.r0", "exit.json")
	exit, err := os.ReadFile(exitFile)
	c.Must(err)
	ended := fmt.Sprintf(`"ended_ms":%d`, time.Now().Add(-8*24*time.Hour).UnixMilli())
	c.Must(os.WriteFile(exitFile, regexp.MustCompile(`"ended_ms": ?\d+`).ReplaceAll(exit, []byte(ended)), 0o600))
	const restart = `old=$(cat pid); kill $old; while grep -qa agent /proc/$old/cmdline; do sleep 0.05; done
		setsid "$@" >>log 2>&1 &
		echo $! >pid`
	agentArgs := strings.Split(strings.TrimSuffix(string(cmdline), "\x00"), "\x00")[1:]
	cmd := exec.CommandContext(c.Ctx, "sh", append([]string{"-c", restart, "sh", filepath.Join(c.Bin, "llmos")}, agentArgs...)...)
	cmd.Dir = host
	c.Must(cmd.Run())

	c.waitForHosts(0, "")
	const want = "deleted the files of rank 0 in attempt 1, because a node pool keeps an unused host for such files for at most 7 days"
	if why := c.MustRun("why", "train"); !strings.Contains(why, want) {
		t.Errorf("llmos why printed %q, want %q", why, want)
	}
}

func TestPartialSaveSurvivesItsHost(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ checkpoint, dir, want string }{
		"tree":         {"{path: out, ranks: each, copies: 1}", "out", "out/step-2/state"},
		"single entry": {"{ranks: each, copies: 1}", "$LLMOS_CHECKPOINT_DIR", "checkpoints/step-2/state"},
	} {
		t.Run(name, func(t *testing.T) {
			c := start(t, 1)
			c.setPool("--max", "2")
			c.write("train.yaml", fmt.Sprintf(partialGang, tc.checkpoint, tc.dir))
			c.MustRun("run", "--wait", filepath.Join(c.commands, "train.yaml"))
			c.WaitForOutput("is in no checkpoint", "why", "train")
			c.waitForHosts(0, "")
			pulled := filepath.Join(t.TempDir(), "pulled")
			c.MustRun("pull", "--rank", "1", "train", pulled)
			if text, err := os.ReadFile(filepath.Join(pulled, tc.want)); string(text) != "2 of 1\n" {
				t.Errorf("%s has %q (error: %v), want the shard of rank 1", tc.want, text, err)
			}
		})
	}
}

// partialGang is a job in which only rank 1 saves step 2.
const partialGang = `name: train
count: 2
resources: {gpus: 1}
checkpoint: %s
command: |
  d=%s
  save() { mkdir -p $d/.new; echo "$1 of $RANK" >$d/.new/state; mv $d/.new $d/step-$1; }
  save 1
  [ $RANK = 0 ] || save 2
`

func TestPartialAndInterruptedSavesSurviveTheirHost(t *testing.T) {
	t.Parallel()
	const job = `name: train
count: 2
resources: {gpus: 1}
checkpoint: {path: out, ranks: each, copies: 1}
command: |
  mkdir -p out/.new; echo whole >out/.new/state; mv out/.new out/step-1
  [ $RANK = 0 ] && exit
  until [ -e %[1]s-1 ]; do sleep 0.05; done
  echo notes >notes.txt
  mkdir out/.new; echo whole >out/.new/state; mv out/.new out/step-2
  until [ -e %[1]s-2 ]; do sleep 0.05; done
  mkdir out/step-3; exec 3>out/step-3/state; echo half >&3
  echo saving
  exec sleep 600
`
	c := start(t, 1)
	c.setPool("--max", "2")
	c.write("train.yaml", fmt.Sprintf(job, filepath.Join(c.commands, "proceed")))
	c.MustRun("run", filepath.Join(c.commands, "train.yaml"))
	c.WaitForJob("train-1", "its first save", func(v *pb.JobView) bool { return v.Job.SavedStep == 1 })
	c.write("proceed-1", "")
	c.WaitForOutput("step-2", "checkpoints", "train", "-o", "json")
	c.write("proceed-2", "")
	c.WaitForOutput("saving", "logs", "train")
	c.MustRun("stop", "train")
	c.waitForHosts(0, "")
	pulled := filepath.Join(t.TempDir(), "pulled")
	c.MustRun("pull", "--rank", "1", "train", pulled)
	for file, want := range map[string]string{"out/step-2/state": "whole\n", "out/step-3/state": "half\n"} {
		if text, err := os.ReadFile(filepath.Join(pulled, file)); string(text) != want {
			t.Errorf("%s has %q (error: %v), want %q", file, text, err, want)
		}
	}
}

func TestInterruptedSaveDoesNotKeepItsHost(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.setPool("--max", "1")
	c.write("train.yaml", "name: train\nresources: {gpus: 1}\ncheckpoint: {path: out}\n"+
		"command: mkdir -p out/.new; truncate --size 257M out/.new/model; echo saving; exec sleep 600\n")
	c.MustRun("run", filepath.Join(c.commands, "train.yaml"))
	c.WaitForLog("train", "saving")
	c.MustRun("stop", "train")
	c.waitForHosts(0, "")
}

func TestStoredCheckpointLetsTheLastHostGo(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.MustRun("drain", c.Agents[0].Name)
	c.setPool("--min", "1", "--max", "1")
	store := filepath.Join(t.TempDir(), "store")
	c.Must(os.Mkdir(store, 0o755))
	c.write("train.yaml", "name: train\nresources: {gpus: 1}\ncheckpoint: {path: out}\n"+
		"command: mkdir -p out; echo weights > out/.new; mv out/.new out/step-1\n")
	c.MustRun("run", "--wait", "--store", store, filepath.Join(c.commands, "train.yaml"))
	c.WaitForOutput("has step 1", "checkpoints", "train")
	resp, err := pb.NewClusterServiceClient(c.API).ListNodes(c.Ctx, &pb.ListNodesRequest{Node: c.calls("create")[0]})
	c.Must(err)
	if loss := resp.Nodes[0].RemovalLoss; loss.Content != nil || loss.StoredContent.GetCheckpoints() != 1 {
		t.Errorf("the removal would lose %v, want only a checkpoint that is in the store", loss)
	}
	c.MustRun("pool", "rm", "gpu")
	c.WaitForOutput("no pools found", "pool", "ls")
}

func TestUpdateAndDrainUseNewHosts(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.setPool("--max", "3")
	serve := func(revision string) {
		c.write("chat.yaml", "name: chat\nservice: {replicas: 1, health: /}\nresources: {gpus: 1, cpu: 100m}\nenv: {REVISION: "+revision+"}\n"+
			"command: exec python3 -m http.server $LLMOS_PORT_HTTP\n")
		c.MustRun("serve", filepath.Join(c.commands, "chat.yaml"))
	}
	serve("one")
	serve("two")
	c.waitForHosts(1, "busy")
	host := filepath.Base(filepath.Dir(c.existingHosts()[0]))
	c.MustRun("drain", host, "--now")
	c.WaitForOutput("removing the node would lose nothing", "nodes", host)
	if job := c.WaitForJob("chat-1_1", "its end", func(v *pb.JobView) bool { return v.Job.FinishedMs > 0 }).Job; job.Preemptions > 0 {
		t.Errorf("the replica was evicted, want it retired after its replacement was ready")
	}
}
