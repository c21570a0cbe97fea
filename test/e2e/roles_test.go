package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
	"llmos/test/harness/wait"
)

// taskEnvironments submits a job file whose roles run $SHOW, and returns the environment of each
// task by its name, such as trainer.1.
func (c *testCluster) taskEnvironments(name, file string) map[string]map[string]string {
	c.T.Helper()
	spec, err := jobspec.Parse(name+".yaml", []byte(strings.ReplaceAll(file, "$SHOW", "env; echo END=1; sleep 600")))
	if err != nil {
		c.T.Fatal(err)
	}
	id := c.submit(spec)
	if spec.Service != nil {
		id = c.WaitForJob(id, "a replica", func(v *pb.JobView) bool { return len(v.Replicas) > 0 }).Replicas[0].JobId
	}
	all := map[string]map[string]string{}
	for _, task := range c.waitForRunning(id).Tasks {
		env := map[string]string{}
		wait.For(c.T, "task "+task.Id+" to print its environment", func() bool {
			out, _ := c.Run(c.Ctx, "logs", "--rank", fmt.Sprint(task.Rank), id)
			for line := range strings.SplitSeq(out, "\n") {
				name, value, _ := strings.Cut(line, "=")
				env[name] = value
			}
			return env["END"] != ""
		})
		all[fmt.Sprint(task.Role, ".", task.Index)] = env
	}
	return all
}

// TestFrameworkVariablesCountOnlyTrainingRoles lists the trainer last. Each trainer task has a
// node's two GPUs, and the engine's tasks run on the third node.
func TestFrameworkVariablesCountOnlyTrainingRoles(t *testing.T) {
	skipIfShort(t)
	for name, top := range map[string]string{"batch": "", "service": "service: 1"} {
		t.Run(name, func(t *testing.T) {
			tasks := startCluster(t, 1, 3, "2xH100-80GB").taskEnvironments(name, top+`
roles:
  - {name: engine, count: 2, command: $SHOW, ports: [http], resources: {gpus: 1}}
  - {name: trainer, count: 2, command: $SHOW, framework: pytorch, ports: [debug], resources: {gpus: 2}}
`)
			check := func(task, names, want string) {
				t.Helper()
				if got := os.Expand(names, func(name string) string { return tasks[task][name] }); got != want {
					t.Errorf("%s: %s is %q, want %q", task, names, got, want)
				}
			}
			first, host := tasks["trainer.0"], tasks["engine.0"]["MASTER_ADDR"]
			engines := fmt.Sprintf("%s:%s,%s:%s", host, tasks["engine.0"]["LLMOS_PORT_HTTP"], tasks["engine.1"]["MASTER_ADDR"], tasks["engine.1"]["LLMOS_PORT_HTTP"])
			ports := map[string]bool{"": true, first["MASTER_PORT"]: true}
			for i := range 2 {
				trainer, engine := fmt.Sprint("trainer.", i), fmt.Sprint("engine.", i)
				check(trainer, "$RANK $NODE_RANK $PET_NODE_RANK", fmt.Sprint(i, i, i))
				check(trainer, "$WORLD_SIZE $PET_NNODES $ROLE_WORLD_SIZE $PET_NPROC_PER_NODE $LLMOS_LOCAL_WORLD_SIZE", "2 2 2 2 1")
				check(trainer, "$PET_RDZV_ENDPOINT", first["MASTER_ADDR"]+":"+first["MASTER_PORT"])
				check(trainer, "$LLMOS_PEER_ADDRS_ENGINE_HTTP", engines)
				check(engine, "$RANK $WORLD_SIZE $LLMOS_LOCAL_RANK $LLMOS_LOCAL_WORLD_SIZE [$PET_NNODES$LLMOS_FRAMEWORK]", "0 1 0 1 []")
				check(engine, "$LLMOS_PEER_HOST_TRAINER $LLMOS_PEER_PORT_TRAINER_DEBUG", first["MASTER_ADDR"]+" "+first["LLMOS_PORT_DEBUG"])
				port := tasks[engine]["MASTER_PORT"]
				if ports[port] {
					t.Errorf("task %s has the MASTER_PORT %q, want a unique port", engine, port)
				}
				ports[port] = true
			}
			if name == "service" {
				check("trainer.0", "$MASTER_PORT", first["LLMOS_PORT_RENDEZVOUS"])
				check("engine.0", "$LLMOS_AUXILIARY_RANK", "0")
			} else {
				check("engine.0", "$LLMOS_AUXILIARY_RANK", "2")
			}
		})
	}
}

func TestTFConfigListsOnlyTrainingRoles(t *testing.T) {
	skipIfShort(t)
	tasks := startCluster(t, 1, 1, "2xH100-80GB").taskEnvironments("tf", `
roles:
  - {name: board, command: $SHOW}
  - {name: worker, command: $SHOW, framework: tensorflow}
`)
	worker := tasks["worker.0"]
	want := fmt.Sprintf(`{"cluster":{"worker":["%s:%s"]},"task":{"type":"worker","index":0}}`, worker["MASTER_ADDR"], worker["LLMOS_PORT_TENSORFLOW"])
	if worker["TF_CONFIG"] != want || tasks["board.0"]["TF_CONFIG"] != "" {
		t.Errorf("TF_CONFIG of the worker is %s, want %s; TF_CONFIG of the role board is %q, want none", worker["TF_CONFIG"], want, tasks["board.0"]["TF_CONFIG"])
	}
}
