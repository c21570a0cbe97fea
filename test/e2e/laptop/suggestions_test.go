package laptop

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestSuggestedCommandsSelectTheSameCluster(t *testing.T) {
	l := startLaptop(t, 1)
	addr, dir := l.Servers[0].Addr, filepath.Join(t.TempDir(), "ann's logins")
	token := l.runCLI("token", "create", "--quiet", "--for", "ann", "--role", "member", "--queue", "default").checkOutput(0).stdout
	l.runCLI("login", strings.TrimSpace(token), "--server", addr, "--context", "prod", "--client-dir", dir).checkOutput(0, " --context prod\n", "!--server")
	llmos := func(command string, args ...string) commandResult {
		return l.runCLI(append([]string{command, "--context", "prod", "--server", addr, "--client-dir", dir}, args...)...)
	}
	flags := " --client-dir '" + strings.ReplaceAll(dir, "'", `'\''`) + "' --context prod --server " + addr

	submitted := llmos("run", "--name", "train", "--", "sh", "-c", "echo run: llmos stop mine; exit 1").checkOutput(0, "llmos logs"+flags+" -f train-1")
	llmos("wait", "train-1").checkOutput(1)
	suggested := regexp.MustCompile(`llmos( why .*)`).FindStringSubmatch(submitted.stderr)
	if suggested == nil {
		t.Fatalf("llmos run printed %q, want a suggestion of llmos why", submitted.stderr)
	}
	l.runProgram("", "sh", "-c", `"$0"`+suggested[1], l.LLMOS()).checkOutput(0, "train-1 failed", "run: llmos stop mine", "llmos why"+flags+" -v train-1")
	llmos("logs", "train-1").checkOutput(0, "run: llmos stop mine")
	llmos("why", "-o", "json", "train-1").checkOutput(0, "!--context")
	llmos("why", "missing").checkOutput(3, "llmos ps"+flags)
	llmos("why").checkOutput(2, "llmos why takes", "for example: llmos why"+flags+" train-1")

	llmos("run", "--name", "idle", "--", "sleep", "600").checkOutput(0)
	llmos("stop", "--reason", "see llmos ps", "idle-1").checkOutput(0)
	llmos("wait", "idle-1")
	llmos("why", "idle-1").checkOutput(0, "see llmos ps\n")
	llmos("ps", "-a").checkOutput(0, "see llmos ps\n")

	l.env = append(l.env, "LLMOS_CLIENT_DIR="+dir, "LLMOS_CONTEXT=prod")
	l.runCLI("why", "train-1").checkOutput(0, "llmos why -v train-1")
}
