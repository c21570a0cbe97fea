package taskenv

import (
	"strings"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
)

func TestTaskReceivesLostAfter(t *testing.T) {
	for ms, want := range map[int64]string{0: "", 600_000: "600000"} {
		site := Site{NodeID: "n1", TasksDir: t.TempDir(), ProcessDirs: &ProcessDirIndex{}}
		env := site.buildEnv(&pb.Assignment{Task: &pb.Task{JobId: "train-1", Epoch: 1}, LostAfterMs: ms}, 1)
		if got := processsetup.Getenv(env, "LLMOS_LOST_AFTER_MS"); got != want {
			t.Errorf("LLMOS_LOST_AFTER_MS = %q for a lost_after of %d ms, want %q", got, ms, want)
		}
	}
}

// TestEnvReferencesAreExpandedWithoutShell checks that references such as ${LLMOS_HOST} in a task's
// command and environment are replaced with the values that llmos sets.
func TestEnvReferencesAreExpandedWithoutShell(t *testing.T) {
	env := []string{"HOME=/home/x", "RANK=1", "LLMOS_PORT_HTTP=20001", "LLMOS_HOST=127.0.0.1", "LLMOS_NODE_NAME=${RANK}",
		"URL=http://${LLMOS_HOST}:${LLMOS_PORT_HTTP}/${HOME}", "LLMOS_INPUTS=/in", "LLMOS_PARAM_X=a;b"}
	for _, c := range []struct {
		command []string
		want    string
	}{
		{[]string{"engine", "--port", "${LLMOS_PORT_HTTP}", "--model=${LLMOS_INPUTS}/m"}, "engine|--port|20001|--model=/in/m"},
		{[]string{"engine", "$LLMOS_PORT_HTTP", "${HOME}", "$${RANK}", "${LLMOS_PORT_X}"}, "engine|$LLMOS_PORT_HTTP|${HOME}|${RANK}|${LLMOS_PORT_X}"},
		{[]string{"/bin/sh", "-c", "echo ${LLMOS_NODE_NAME}"}, "/bin/sh|-c|echo ${LLMOS_NODE_NAME}"},
		{[]string{"sh", "-c", `exec "$@"`, "sh", "bash", "-c", "train ${LLMOS_PARAM_X}", "${LLMOS_PARAM_X}"}, `sh|-c|exec "$@"|sh|bash|-c|train ${LLMOS_PARAM_X}|a;b`},
		{nil, ""},
	} {
		spec := exec.Spec{Command: c.command, Env: append([]string{}, env...)}
		ExpandEnvReferences(&spec)
		if got := strings.Join(spec.Command, "|"); got != c.want {
			t.Errorf("the expanded command is %s, want %s", got, c.want)
		}
		if spec.Env[4] != env[4] || spec.Env[5] != "URL=http://127.0.0.1:20001/${HOME}" {
			t.Errorf("the expanded environment is %q, want entry 4 unchanged and URL=http://127.0.0.1:20001/${HOME}", spec.Env)
		}
	}
}
