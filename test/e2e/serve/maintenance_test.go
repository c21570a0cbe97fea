package serve

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// checkpointingGang saves a checkpoint when it is stopped, and succeeds once the file done exists.
const checkpointingGang = `name: train
count: 2
resources: {gpus: 2, cpu: 100m, memory: 64Mi}
retries: 0
checkpoint: {ranks: each}
command:
  - sh
  - -c
  - |
    step=$((${LLMOS_RESUME_STEP:-0} + 1)) d=$LLMOS_CHECKPOINT_DIR
    mkdir $d/.new; echo $step > $d/.new/state; mv $d/.new $d/step-$step
    echo $step > written-$LLMOS_EPOCH
    echo "attempt $LLMOS_EPOCH, rank $RANK: step $step"
    while [ ! -e %s/done ]; do sleep 0.05; done
`

// stubCommand announces the maintenance of a node, and waits until the test has restarted its host.
const stubCommand = `touch "$0/down-$LLMOS_NODE_NAME"; until [ -e "$0/up-$LLMOS_NODE_NAME" ]; do sleep 0.05; done`

// startHosts starts four hosts with their own boot IDs. The first three hosts also run a server.
func startHosts(t *testing.T, dir string) *servingCluster {
	if testing.Short() || !rig.CanReboot() {
		t.Skip("slow test that needs mount namespaces")
	}
	gateways := []string{fixture.FreeAddr(t), fixture.FreeAddr(t), fixture.FreeAddr(t)}
	for i := range 4 {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint("boot-", i)), []byte(rand.Text()+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	config := rig.Config{Servers: 3, Agents: 4, Devices: "2xH100-80GB", NoSharedDir: true,
		ServerArgs: func(i int) []string { return []string{"--gateway", gateways[i]} },
		Host: func(kind string, i int) ([]string, string) {
			const withBootID = `mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"`
			ip := fmt.Sprintf("127.77.%d.%d", len(kind), i+1)
			return []string{"unshare", "--mount", "sh", "-c", withBootID, filepath.Join(dir, fmt.Sprint("boot-", i))}, ip
		}}
	return startServingCluster(t, config, gateways, fixture.DefaultTimeout)
}

func TestRollingMaintenanceOfAllHostsLosesNothing(t *testing.T) {
	dir := t.TempDir()
	s := startHosts(t, dir)
	s.Must(os.Chmod(filepath.Dir(dir), 0o755))
	s.Must(os.WriteFile(filepath.Join(dir, "train.yaml"), fmt.Appendf(nil, checkpointingGang, dir), 0o644))
	s.mustRunCLI("serve", s.writeCountJobFile(5*time.Millisecond), "--replicas", "1", "--gpus", "2")
	s.MustRun("run", filepath.Join(dir, "train.yaml"))
	s.WaitForLog("train", "attempt 1, rank 1")

	load := newLoadGenerator("count", s.key, s.gateways...)
	ctx, stopLoad := context.WithCancel(s.Ctx)
	var work sync.WaitGroup
	defer work.Wait()
	defer stopLoad()
	work.Go(func() { load.run(ctx, 4) })

	var output strings.Builder
	maintain := s.Command(s.Ctx, "maintain", "--name", "kernel", "--all", "--parallel", "3", "--stop-after", "1s", "--", "sh", "-c", stubCommand, dir)
	maintain.Stderr = &output
	s.Must(maintain.Start())
	defer func() { t.Log(output.String()) }()
	for range s.Agents {
		s.restartNextHost(dir)
	}
	s.Must(maintain.Wait())
	s.Must(load.waitForRequests(s.Ctx, 10))
	stopLoad()
	work.Wait()
	if stats := load.takeStats(); stats.aborted+stats.disconnected+len(stats.failures) > 0 {
		t.Errorf("%s; want no failed request: %q", &stats, stats.failures)
	}

	s.Must(os.WriteFile(filepath.Join(dir, "done"), nil, 0o644))
	job := s.WaitForJob("train", "success without a retry", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED }).Job
	if job.Epoch < 2 {
		t.Errorf("the job had %d attempts, want a restart", job.Epoch)
	}
	s.checkAttemptsAreComplete(int(job.Epoch))
}

// restartNextHost restarts the processes of a host on which the stub command runs. It fails if the
// command runs on the hosts of two servers.
func (s *servingCluster) restartNextHost(dir string) {
	isDown := func(i int) bool {
		_, downErr := os.Stat(filepath.Join(dir, "down-"+s.Agents[i].Name))
		_, upErr := os.Stat(filepath.Join(dir, "up-"+s.Agents[i].Name))
		return downErr == nil && upErr != nil
	}
	host := 0
	wait.For(s.T, "the command on the next host", func() bool {
		host = (host + 1) % len(s.Agents)
		return isDown(host)
	})
	processes := []*rig.Process{s.Agents[host]}
	if host < len(s.Servers) {
		processes = append(processes, s.Servers[host])
	}
	for _, p := range processes {
		p.Stop(time.Minute)
	}
	s.Must(s.WaitLeader(s.Ctx))
	for other := range s.Servers {
		if host < len(s.Servers) && other != host && isDown(other) {
			s.T.Errorf("the hosts of servers %d and %d are down at the same time", host+1, other+1)
		}
	}
	for _, p := range processes {
		s.Must(p.Start())
	}
	s.Must(os.WriteFile(filepath.Join(dir, "up-"+s.Agents[host].Name), nil, 0o644))
}

// checkAttemptsAreComplete checks the log, the written file and the checkpoint of each attempt that
// reached its first output.
func (s *servingCluster) checkAttemptsAreComplete(attempts int) {
	pulled := filepath.Join(s.T.TempDir(), "files")
	s.MustRun("pull", "train", pulled)
	step := 0
	for attempt := 1; attempt <= attempts; attempt++ {
		log := s.MustRun("logs", "train", "--attempt", fmt.Sprint(attempt))
		if !strings.Contains(log, "rank 0: step") || !strings.Contains(log, "rank 1: step") {
			if attempt == 1 || attempt == attempts {
				s.T.Errorf("attempt %d has the log %q, want the output of both ranks", attempt, log)
			}
			continue // the next drain stopped the attempt during its start
		}
		previous := step
		written, err := os.ReadFile(filepath.Join(pulled, fmt.Sprint("written-", attempt)))
		s.Must(err)
		if _, err := fmt.Sscan(string(written), &step); err != nil || step <= previous {
			s.T.Errorf("attempt %d wrote the step %q, want a step after %d", attempt, written, previous)
		}
	}
}
