package slurmnode

import (
	"context"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"llmos/proto/slurm"
)

// This file provides a PMIx server for steps with --mpi=pmix. See "MPI" in DESIGN.md.

const (
	// rankArgument makes slurm.NodeCommand a placeholder for an MPI rank.
	rankArgument = "rank"
	// envHelper marks the processes below the mpirun that serves a step. Their own steps are hidden.
	envHelper = "SLURM_STEP_HELPER"
	// helperForContainer is the value of envHelper for a step in a container.
	helperForContainer = "container"
	// hiddenStepID is the ID of mpirun and of its daemons.
	hiddenStepID = -2
	// exitNoMPI is the exit code of mpirunScript on a node without Open MPI.
	exitNoMPI = 77
)

// mpirunScript starts a placeholder for each task. Its arguments are the task count, the mapping and
// the step ID.
var mpirunScript = fmt.Sprintf(`mpirun --version 2>&1 | grep -q 'Open MPI\|OpenRTE' || exit %d
exec mpirun --allow-run-as-root --oversubscribe --bind-to none -np "$1" --map-by "$2" /bin/sh -c 'exec "$LLMOS_PROGRAM" %s %s "$0"' "$3"`, exitNoMPI, slurm.NodeCommand, rankArgument)

// mpiRanks collects the variables of a launch's placeholders. A nil *mpiRanks awaits nothing.
type mpiRanks struct {
	count   int
	arrived chan *rankRequest
	stopped chan struct{} // closed by giveUp
	once    sync.Once
	ended   chan struct{} // closed when the launch has ended
}

func newMPIRanks(count int) *mpiRanks {
	return &mpiRanks{count: count, arrived: make(chan *rankRequest), stopped: make(chan struct{}), ended: make(chan struct{})}
}

func (r *mpiRanks) giveUp() {
	if r != nil {
		r.once.Do(func() { close(r.stopped) })
	}
}

// await returns the variables of all tasks by task ID, or nil after giveUp.
func (r *mpiRanks) await() map[int]slurm.Env {
	if r == nil {
		return nil
	}
	all := map[int]slurm.Env{}
	for len(all) < r.count {
		select {
		case rank := <-r.arrived:
			all[rank.Task] = rank.Env
		case <-r.stopped:
			return nil
		}
	}
	return all
}

// servePlaceholder keeps a placeholder alive until its launch has ended. mpirun kills the placeholders
// after MPI_Abort, and the tasks then follow.
func (n *node) servePlaceholder(c *conn, req *rankRequest) {
	for _, l := range n.findLaunches(func(l *launch) bool { return l.StepID == req.StepID && l.ranks != nil }) {
		select {
		case l.ranks.arrived <- req:
		case <-l.ranks.ended:
			return
		}
		killed := make(chan struct{})
		go func() {
			_, _ = c.receive() // the placeholder sends nothing
			close(killed)
		}()
		select {
		case <-killed:
			l.signal(syscall.SIGKILL)
		case <-l.ranks.ended:
			_ = c.send(&message{Kind: kindDone})
		}
	}
}

// runPlaceholder runs under mpirun in place of one rank of a step.
func runPlaceholder(step string) (int, error) {
	req := &rankRequest{Env: slurm.ParseEnv(os.Environ()).Without(func(name string) bool {
		return !strings.HasPrefix(name, "PMIX_") && !strings.HasPrefix(name, "OMPI_") && !strings.HasPrefix(name, "PRTE_")
	})}
	req.StepID, _ = strconv.Atoi(step)
	req.Task, _ = strconv.Atoi(os.Getenv("OMPI_COMM_WORLD_RANK"))
	client, err := LocalClient()
	if err == nil {
		_, err = client.call(context.Background(), 0, "localhost:"+os.Getenv(envPort), &request{Rank: req})
	}
	if err != nil {
		return 1, err
	}
	return 0, nil
}

// mpirunLaunch returns the launch of the mpirun that serves the launch on a step's first node.
func mpirunLaunch(first *launchRequest, step *slurm.Step) *launchRequest {
	helper, mapping := *first, "slot"
	if step.Cyclic {
		mapping = "node"
	}
	helper.Command = []string{"/bin/sh", "-c", mpirunScript, "sh", strconv.Itoa(step.Tasks), mapping, strconv.Itoa(first.StepID)}
	helper.StepID, helper.AwaitsMPIRanks, helper.Terminal = hiddenStepID, false, nil
	helper.Input, helper.InputTask, helper.Output, helper.Error = "", noTask, "", ""
	helper.Node.Tasks, helper.Node.TaskGPUs = []int{0}, [][]int{first.Node.GPUs}
	helper.Env = maps.Clone(first.Env)
	// Open MPI reads its hosts from these variables, and starts its daemons with srun.
	helper.Env[envHelper], helper.Env["SLURM_NODELIST"] = "1", first.Env["SLURM_STEP_NODELIST"]
	helper.Env["SLURM_TASKS_PER_NODE"] = first.Env["SLURM_STEP_TASKS_PER_NODE"]
	if helper.Container != nil { // mpirun runs on the host
		helper.Container = nil
		helper.Dir = "/"
		helper.Env[envHelper] = helperForContainer
	}
	return &helper
}
