package taskenv

import (
	"strings"
	"testing"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

// TestLauncherCommandsGetRankAndAddressFlags covers launchers that do not read environment
// variables. The agent inserts the rank and rendezvous flags before the user's own flags.
func TestLauncherCommandsGetRankAndAddressFlags(t *testing.T) {
	const place = "--num-nodes=2 --node-rank=1 --main-address=fd00::1 --main-port=20000"
	const shells = "--num-nodes=${WORLD_SIZE} --node-rank=${RANK} --main-address=${MASTER_ADDR} --main-port=${MASTER_PORT}"
	shell := func(text string) []string { return []string{"/bin/sh", "-c", text} }
	for _, c := range []struct {
		command []string
		want    string
	}{
		{[]string{"fabric", "run", "train.py"}, "fabric run " + place + " train.py"},
		{[]string{"env", "A=1", "/venv/bin/fabric", "run", "--devices=2", "train.py"}, "env A=1 /venv/bin/fabric run " + place + " --devices=2 train.py"},
		{shell("A=fabric exec fabric  run train.py > out"), "/bin/sh -c A=fabric exec fabric  run " + shells + " train.py > out"},
		{[]string{"deepspeed", "--num_gpus", "1", "train.py"}, "deepspeed --master_port=20000 --num_gpus 1 train.py"},
		{shell("deepspeed train.py"), "/bin/sh -c deepspeed --master_port=${MASTER_PORT} train.py"},
		{[]string{"fabric", "--help"}, "fabric --help"},
		{[]string{"python", "fabric", "run"}, "python fabric run"},
		{shell("echo fabric run"), "/bin/sh -c echo fabric run"},
	} {
		a := assignmentForFramework(pb.Framework_FRAMEWORK_UNSPECIFIED)
		a.Role.Command = c.command
		s := Site{}
		spec := exec.Spec{Command: s.buildCommand(a), Env: s.buildEnv(a, 2)}
		ExpandEnvReferences(&spec)
		if got := strings.Join(spec.Command, " "); got != c.want {
			t.Errorf("the task runs %q, want %q", got, c.want)
		}
		a.Framework = pb.Framework_FRAMEWORK_NONE
		if got := strings.Join(s.buildCommand(a), " "); got != strings.Join(c.command, " ") {
			t.Errorf("buildCommand() without a framework = %q, want the unchanged %q", got, c.command)
		}
	}
}
