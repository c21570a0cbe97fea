package checkpoints

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/jobhistory"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	historyJobName = "train"
	historyRetries = 20
	// A late rank waits at most this long, because the servers do not list the parts of every save.
	maxRankDelay = 3 * time.Second
)

const historyJobTemplate = `name: %s
command: [%q, %q, %q]
count: %d
one_per_node: true
resources: {cpu: 100m, memory: 512Mi}
retries: %d
lost_after: 10m
checkpoint: {%s}
`

// historyCluster is a jobhistory.Cluster of real processes. The name of its trainingJob is the ID
// of the current job.
type historyCluster struct {
	*trainingJob
	program string                    // the path of the rank program
	hosts   map[string]*simulatedHost // by the agent's name
	job     jobhistory.Job
	codeDir string // the directory from which the job is submitted

	attempt uint64
	tasks   []*pb.Task // the tasks of the attempt, by rank
	exited  map[int]bool
}

func startHistoryCluster(t *testing.T, ranks int, program string) *historyCluster {
	c := &historyCluster{program: program, hosts: map[string]*simulatedHost{}}
	dir := publicTempDir(t, 0o755)
	controlDir := publicTempDir(t, 0o777)
	c.codeDir = publicTempDir(t, 0o777)
	agents := max(ranks+2, 4)
	for i := range agents {
		name := fmt.Sprint("agent", i+1)
		c.hosts[name] = startHost(t, filepath.Join(dir, name))
	}
	args := []string{"--user", "nobody", "--engine", filepath.Join(dir, "absent.sock")}
	cluster := fixture.Start(t, rig.Config{
		Dir: dir, Servers: 1, Agents: agents, Devices: "none", Timing: "fast", NoSharedDir: true,
		AgentPrefix: enterHost, AgentArgs: func(int) []string { return args },
	})
	c.trainingJob = &trainingJob{testCluster: &testCluster{cluster}, name: historyJobName, controlDir: controlDir}
	return c
}

func (c *historyCluster) Start(job jobhistory.Job) {
	c.job = job
	if job.Workdir == jobhistory.Uploaded {
		code := jobhistory.Content(jobhistory.CodeFile, jobhistory.CodeFile, 0)
		c.Must(os.WriteFile(filepath.Join(c.codeDir, jobhistory.CodeFile), code, 0o644))
	}
	if job.Shell {
		c.submit(c.shellArgs()...)
		return
	}
	file := filepath.Join(c.controlDir, "job.yaml")
	c.Must(os.WriteFile(file, []byte(c.jobFile()), 0o644))
	c.submit("run", file)
}

// shellArgs returns the command that starts a shell job. A shell gets a private directory by
// uploading an empty directory.
func (c *historyCluster) shellArgs() []string {
	args := []string{"shell", "--keep", "--name", historyJobName, "--cpu", "100m", "--memory", "512Mi"}
	args = append(args, "--checkpoint-path", jobhistory.CheckpointDir, "--retries", fmt.Sprint(historyRetries))
	return append(args, "--code", "upload", "--", "true")
}

func (c *historyCluster) jobFile() string {
	checkpoint := fmt.Sprintf("path: %s, keep: %d", jobhistory.CheckpointDir, c.job.Keep)
	if c.job.Each {
		checkpoint += ", ranks: each"
	}
	if c.job.Memory {
		checkpoint += ", memory: 1s, every: 1s, restore: all"
	}
	text := fmt.Sprintf(historyJobTemplate, historyJobName, c.program, serveCommand, c.controlDir, c.job.Ranks, historyRetries, checkpoint)
	switch c.job.Workdir {
	case jobhistory.Uploaded:
		relative, err := filepath.Rel(c.controlDir, c.codeDir) // llmos uploads no absolute workdir
		c.Must(err)
		text += fmt.Sprintf("workdir: %q\ncode: upload\n", relative)
	case jobhistory.Shared:
		text += fmt.Sprintf("workdir: %q\ncode: shared\n", c.codeDir)
	}
	return text
}

// submit runs an llmos command that submits a job, and waits until all ranks of that job run.
func (c *historyCluster) submit(args ...string) {
	cmd := c.Command(c.Ctx, args...)
	cmd.Dir = c.codeDir
	if out, err := cmd.CombinedOutput(); err != nil {
		c.T.Fatalf("llmos %v returned %v, want no error; output:\n%s", args, err, out)
	}
	c.name = historyJobName
	c.name = c.view().Job.Id
	c.attempt = 0
	c.waitForNextAttempt()
}

func (c *historyCluster) waitForNextAttempt() {
	c.T.Helper()
	c.waitForJobView(func(view *pb.JobView) error {
		if view.Job.Epoch <= c.attempt || len(view.Tasks) != c.job.Ranks {
			return fmt.Errorf("GetJob() returned attempt %d with %d tasks, want an attempt after %d with %d tasks",
				view.Job.Epoch, len(view.Tasks), c.attempt, c.job.Ranks)
		}
		c.tasks = view.Tasks
		for rank, task := range view.Tasks {
			if task.Epoch != view.Job.Epoch || task.State != pb.TaskState_TASK_STATE_RUNNING {
				return fmt.Errorf("GetJob() returned task %s in state %v, want a running task of attempt %d", task.Id, task.State, view.Job.Epoch)
			}
			if _, err := c.tryRequest(rank, rankRequest{}, nil); err != nil {
				return err
			}
		}
		c.attempt = view.Job.Epoch
		return nil
	})
	c.exited = map[int]bool{}
}

// tryRequest makes a rank perform a request. If meanwhile is not nil, tryRequest calls it after the
// rank has begun.
func (c *historyCluster) tryRequest(rank int, request rankRequest, meanwhile func()) (response rankResponse, err error) {
	if c.job.Shell {
		return c.execRequest(request)
	}
	conn, err := net.Dial("unix", c.controlFile(rank, socketSuffix))
	if err != nil {
		return response, err
	}
	defer conn.Close()
	c.Must(conn.SetDeadline(time.Now().Add(wait.Timeout)))
	if err := json.NewEncoder(conn).Encode(request); err != nil {
		return response, err
	}
	decoder := json.NewDecoder(conn)
	if err := decoder.Decode(&rankResponse{}); err != nil {
		return response, err
	}
	if meanwhile != nil {
		meanwhile()
	}
	err = decoder.Decode(&response)
	return response, err
}

// execRequest performs a request in a shell job.
func (c *historyCluster) execRequest(request rankRequest) (response rankResponse, err error) {
	text, err := json.Marshal(request)
	c.Must(err)
	out, err := c.Run(c.Ctx, "exec", "--no-input", c.name, "--", c.program, requestCommand, string(text))
	if err != nil {
		return response, err
	}
	err = json.Unmarshal([]byte(out), &response)
	return response, err
}

// request is like tryRequest, for a request that must succeed.
func (c *historyCluster) request(rank int, request rankRequest, meanwhile func()) rankResponse {
	c.T.Helper()
	response, err := c.tryRequest(rank, request, meanwhile)
	if err == nil && response.Error != "" {
		err = errors.New(response.Error)
	}
	if err != nil {
		c.T.Fatalf("the request %+v to task %s returned %v, want no error", request, c.tasks[rank].Id, err)
	}
	return response
}

func (c *historyCluster) controlFile(rank int, suffix string) string {
	return filepath.Join(c.controlDir, c.tasks[rank].Id+suffix)
}

func (c *historyCluster) Do(rank int, op jobhistory.Op) {
	c.request(rank, rankRequest{Ops: []jobhistory.Op{op}}, nil)
}

func (c *historyCluster) View(rank int) jobhistory.View {
	return c.request(rank, rankRequest{View: true}, nil).View
}

// Delay waits until the servers list a partial step as the newest step, or for a short time.
func (c *historyCluster) Delay(d time.Duration) {
	ctx, cancel := context.WithTimeout(c.Ctx, min(d, maxRankDelay))
	defer cancel()
	_ = wait.Poll(ctx, func() error { // the late rank also continues after the timeout
		steps := c.listCheckpoints().Checkpoints
		if len(steps) == 0 || steps[0].State != pb.CheckpointState_CHECKPOINT_STATE_PARTIAL {
			return errors.New("the newest step is not partial")
		}
		return nil
	})
}

func (c *historyCluster) listCheckpoints() *pb.ListCheckpointsResponse {
	c.T.Helper()
	list, err := c.API.ListCheckpoints(c.Ctx, &pb.ListCheckpointsRequest{JobId: c.name})
	c.Must(err)
	return list
}

func (c *historyCluster) Eventually(check func() error) error {
	ctx, cancel := context.WithTimeout(c.Ctx, wait.Timeout)
	defer cancel()
	return wait.Poll(ctx, check)
}

func (c *historyCluster) WaitForCopies() {
	c.waitForJobView(func(*pb.JobView) error {
		list := c.listCheckpoints()
		i := slices.IndexFunc(list.Checkpoints, func(step *pb.CheckpointView) bool {
			return step.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD
		})
		if i < 0 {
			return nil
		}
		newest := list.Checkpoints[i]
		protected := list.Protection.GetNodeLoss()
		if protected == nil || protected.Epoch != newest.Epoch || protected.Step != newest.Step {
			return fmt.Errorf("ListCheckpoints() returned the protected step {%v}, want step %d of attempt %d", protected, newest.Step, newest.Epoch)
		}
		return nil
	})
}

func (c *historyCluster) CrashAgent(rank int) {
	c.restartAgent(c.agentOfRank(rank))
	c.waitForRecovery(rank)
}

// restartAgent kills an agent, and waits until its next process accepts connections.
func (c *historyCluster) restartAgent(agent *rig.Process) {
	agent.Kill()
	c.Must(agent.Start())
	wait.NoError(c.T, func() error {
		conn, err := net.Dial("tcp", agent.Addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

// waitForRecovery waits until all nodes are ready, and a rank responds.
func (c *historyCluster) waitForRecovery(rank int) {
	c.Must(c.WaitReady(c.Ctx))
	c.waitForJobView(func(*pb.JobView) error {
		_, err := c.tryRequest(rank, rankRequest{}, nil)
		return err
	})
}

func (c *historyCluster) CrashServers(rank int) jobhistory.View {
	agent := c.agentOfRank(rank)
	server := c.Servers[0]
	server.Kill()
	c.restartAgent(agent)
	startServer := func() {
		c.Must(server.Start())
		c.Must(c.WaitReady(c.Ctx))
	}
	if c.job.Shell { // `llmos exec` needs a server
		startServer()
		c.waitForRecovery(rank)
		return c.View(rank)
	}
	return c.request(rank, rankRequest{View: true}, startServer).View
}

// Exit stops a shell job, which has no program that could exit.
func (c *historyCluster) Exit(rank int) {
	if c.job.Shell {
		c.Stop(nil)
		return
	}
	c.request(rank, rankRequest{ExitCode: new(0)}, nil)
	c.exited[rank] = true
	c.waitForJobView(func(view *pb.JobView) error {
		if len(view.Tasks) <= rank || view.Tasks[rank].State != pb.TaskState_TASK_STATE_SUCCEEDED {
			return fmt.Errorf("GetJob() returned the tasks %v, want task %s to have succeeded", view.Tasks, c.tasks[rank].Id)
		}
		return nil
	})
}

func (c *historyCluster) Crash(rank int) {
	if c.job.Shell {
		c.crashRank(rank)
	} else {
		c.request(rank, rankRequest{ExitCode: new(1)}, nil)
	}
	c.waitForNextAttempt()
}

func (c *historyCluster) CrashHost(rank int) {
	agent := c.agentOfRank(rank)
	host := c.hosts[agent.Name]
	agent.KillHost()
	host.powerOff()
	host.boot()
	c.Must(agent.Start())
	c.waitForNextAttempt()
}

func (c *historyCluster) Drain(rank int, atSignal map[int][]jobhistory.Op) {
	node := c.agentOfRank(rank).Name
	results := c.prepareSignal(atSignal)
	c.MustRun("drain", node, "--now")
	c.waitForNextAttempt()
	c.checkSignalResults(results)
	c.MustRun("drain", node, "--undo")
}

func (c *historyCluster) Stop(atSignal map[int][]jobhistory.Op) {
	results := c.prepareSignal(atSignal)
	c.MustRun("stop", c.name)
	c.waitForJobView(func(view *pb.JobView) error {
		if !client.Finished(view.Job.State) {
			return fmt.Errorf("GetJob() returned state %v, want a finished job", view.Job.State)
		}
		return nil
	})
	c.checkSignalResults(results)
}

// prepareSignal sends the running ranks their operations at SIGTERM, and returns the files to which
// the ranks write their results. A shell job performs the operations immediately.
func (c *historyCluster) prepareSignal(atSignal map[int][]jobhistory.Op) (results []string) {
	if c.job.Shell {
		c.request(0, rankRequest{Ops: atSignal[0]}, nil)
		return nil
	}
	for rank := range c.job.Ranks {
		if !c.exited[rank] {
			c.request(rank, rankRequest{Ops: atSignal[rank], AtSignal: true}, nil)
			results = append(results, c.controlFile(rank, signalSuffix))
		}
	}
	return results
}

// checkSignalResults checks that the ranks have performed their operations at SIGTERM.
func (c *historyCluster) checkSignalResults(results []string) {
	for _, file := range results {
		text, err := os.ReadFile(file)
		if err != nil {
			c.T.Fatalf("ReadFile() returned %v, want the result of a rank's operations at SIGTERM", err)
		}
		var response rankResponse
		c.Must(json.Unmarshal(text, &response))
		if response.Error != "" {
			c.T.Fatalf("an operation at SIGTERM returned %s in %s, want no error", response.Error, filepath.Base(file))
		}
	}
}

func (c *historyCluster) Continue() {
	if c.job.Shell {
		c.submit("shell", "--keep", "--continue", c.name, "--", "true")
		return
	}
	c.submit("run", "--continue", c.name)
}

func (c *historyCluster) WaitForSuccess() {
	if !c.job.Shell { // Exit has stopped the shell
		c.waitForSuccess()
	}
}

func (c *historyCluster) Tree() (jobhistory.Files, error) {
	return c.download("has no good checkpoint on the disks of reachable nodes", "checkpoints", "pull", "--tree", c.name)
}

func (c *historyCluster) Pull(rank int) (jobhistory.Files, error) {
	return c.download("the cluster has no files that rank", "pull", "--rank", fmt.Sprint(rank), c.name)
}

// download runs an llmos command with a new directory as the last argument, and returns the files
// in that directory. The result is empty if the command fails with emptyMessage.
func (c *historyCluster) download(emptyMessage string, args ...string) (jobhistory.Files, error) {
	dir := filepath.Join(c.Dir, "download")
	c.Must(os.RemoveAll(dir))
	c.Must(os.Mkdir(dir, 0o755))
	_, err := c.Run(c.Ctx, append(args, dir)...)
	if err != nil && strings.Contains(err.Error(), emptyMessage) {
		return jobhistory.Files{}, nil
	}
	if err != nil {
		return nil, err
	}
	view, err := jobhistory.ReadView(dir)
	return view.Files, err
}
