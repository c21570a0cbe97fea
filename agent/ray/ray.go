// Package ray runs a Ray cluster in the tasks of an attempt.
//
// Every task of a Ray job runs the hidden command [TaskCommand]. Rank 0 starts Ray's head, and the
// other ranks join the head as workers. When all ranks have joined, rank 0 runs the job's command.
// The workers keep running until that command has exited, even after a stop signal, so that the
// command can use the whole cluster to save a checkpoint.
//
// Each worker keeps one control connection to rank 0. The connection uses the attempt's rendezvous
// port, and mutual TLS with the attempt's key.
//
// The package uses only the `ray start` command, and reads its configuration only from the
// environment variables that the agent sets. Containers therefore work the same way.
package ray

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"llmos/transport/collective"
)

// TaskCommand is the hidden subcommand of the llmos binary that every task of a Ray job runs. Its
// arguments are -- COMMAND...
const TaskCommand = "ray-task"

// NodeEnvVar is the environment variable that holds the task's Node in JSON.
const NodeEnvVar = "LLMOS_RAY_NODE"

const (
	exitRayFailed   = 1
	exitSetupFailed = 78 // EX_CONFIG; the task could not be set up as a Ray node
)

// Node describes the Ray node that one task runs.
type Node struct {
	Head        string         `json:"head"` // HOST:PORT of the head
	Host        string         `json:"host"` // address at which the other tasks reach this task
	Ports       map[string]int `json:"ports"`
	CPUs        int            `json:"cpus"`
	GPUs        int            `json:"gpus"`
	MemoryBytes int64          `json:"memory_bytes"` // includes the object store; if 0, Ray detects the memory
	StopSignal  string         `json:"stop_signal,omitempty"`
}

// Token returns the Ray authentication token of an attempt. The token does not reveal the attempt's
// key, which also protects the task's other connections.
func Token(attemptKey []byte) string {
	mac := hmac.New(sha256.New, attemptKey)
	mac.Write([]byte("llmos ray authentication token"))
	return hex.EncodeToString(mac.Sum(nil))
}

// Main runs TaskCommand and returns its exit code.
func Main(args []string) int {
	code, err := runTask(args)
	if err != nil {
		logf("%v", err)
	}
	return code
}

func runTask(args []string) (int, error) {
	var node Node
	if len(args) < 2 || args[0] != "--" || json.Unmarshal([]byte(os.Getenv(NodeEnvVar)), &node) != nil {
		return exitSetupFailed, errors.New("this is an internal command; llmos runs it in the tasks of jobs with framework: ray")
	}
	group, err := collective.FromEnv()
	if err != nil {
		return exitSetupFailed, fmt.Errorf("the task cannot run as a Ray node: %w", err)
	}
	t, err := newTask(node, group, args[1:])
	if err != nil {
		return exitSetupFailed, err
	}
	defer killDescendants()
	if group.Rank == 0 {
		return t.runHead()
	}
	return t.runWorker()
}

// logf writes a line to the task's log.
func logf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "llmos: "+format+"\n", args...)
}
