package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/test/harness/clitest"
	"llmos/test/harness/wait"
)

// fullDiskScript runs every command with /dev/full as its standard output, in this order, on one
// dev cluster. A line can have a prefix:
//
//	until:  the line is a shell command, which is repeated until it succeeds
//	stub:   the command runs against a stubServer, because a dev cluster cannot execute it
const fullDiskScript = `
run --name box -- sh -c 'echo up; sleep 600'
until: llmos logs box | grep up
run --follow -- sh -c 'echo up; sleep 600'
run --wait -o json --name done -- echo done
wait -o json done
logs done
logs --follow box
plan -- true
whoami
context queue
prepare-project
until: mkdir -p project && cd project && llmos run --wait --code upload --name wrote -- sh -c "echo x > result"
pull wrote
runs done
ps -o wide box
update box --priority high
signal box CONT --force
exec box -- echo hello
shell -- echo hello
workspace home -- echo hello
notebook --no-browser -e PATH
ssh-config
ssh-proxy box.llmos </dev/null
ps
why box
top
report done
forecast --example
history
history export
console --listen 127.0.0.1:0
console link
serve --no-wait --name web -- sleep 600
scale web 2
stub: rollback web --no-wait
stop web
rm --all --dry-run -o json
batch requests.jsonl --key k --gateway $GATEWAY
key
key create --name web
key ca
key ls
key rm web
data
data push queues.yaml file
data ls
data du
data pull file pulled
data tag file v1
data pin file
data unpin file
data share file
data rm --all file
data quarantine -o json
volume
volume create notes
volume ls
volume resize notes 1Gi
volume save notes
until: llmos stop home >/dev/null
volume pull home pulled-home
volume recover --all -o json
volume rm notes
stub: data adopt 616263646566 file
checkpoints box -o json
secret
secret set /token <queues.yaml
secret login r.example --username ada <queues.yaml
secret ls
secret rm /token
notify
notify allow http://127.0.0.1:1
notify smtp 127.0.0.1:1 --from llmos@example.com
notify add hook http://127.0.0.1:1/hook
notify ls
stub: notify test hook
notify rm hook
transfers -o json
status
nodes
stub: nodes rm gpu-1
devices
links -o json
stub: drain gpu-1
stub: repair gpu-1
stub: test gpu-1
stub: mig gpu-1 0 whole
xid 79
queue
queue apply queues.yaml
queue ls
queue usage -o json
queue rm vision
reserve later --start $(date -d tomorrow +%FT%R) --for 1h --nodes 1
reserve ls
pool
pool ls -o json
reserve rm later
config
security
security check
queue set default --network all
config get
config set scheduler.backfill=conservative
simulate --nodes 1x8xH100-80GB --trace trace.csv
user
user add bob --role member --queue /
user ls
user role bob operator --queue /
user account bob daemon -o json
give box bob
user revoke bob
access
access show
until: llmos access show >access.yaml
access apply access.yaml --dry-run -o json
access close --dry-run -o json
token
token create
token ls
stub: token revoke t-1
keys
keys rotate gossip --dry-run
audit
upgrade
upgrade hold
upgrade finish
backup cluster.backup
backup key
resume --look
debug
debug profile --kind heap
server config
stub: server rm s-2
stub: server replace s-2
server restore cluster.backup --as-new --data-dir restored --listen 127.0.0.1:0
server recover --look --data-dir restored
agent config
agent leave --help
agent ready --help
agent --check --data-dir agent --listen 127.0.0.1:0 --devices none
service
slurm
slurm check $(printf '#!/bin/sh\n#SBATCH -N 2\n' >job.sbatch && echo job.sbatch)
slurm install links
service install
login $(llmos token create --for al --role admin -q) --server $(llmos status -o json|grep -o '127.0.0.1:[0-9]*'|head -1) --client-dir second
context
context ls --client-dir second
context set-servers $(llmos status -o json | grep -o '127.0.0.1:[0-9]*' | head -1) --client-dir second
context rename $(llmos context ls --client-dir second | tail -1 | cut -d' ' -f1) other --client-dir second
context use other --client-dir second
context rm default --client-dir $(mkdir third && cp second/client.json third && echo third)
logout --local --client-dir second
version
help
completion
completion bash
completion fish
completion powershell
completion zsh
`

// notInFullDiskScript lists the remaining commands, with the reason.
var notInFullDiskScript = map[string]string{
	"dev":                    "TestCLIHandlesFullDiskClosedPipeAndInterrupt runs its cluster with /dev/full as the output",
	"attach":                 "requires a terminal as its output",
	"checkpoints pull":       "requires an external store; it prints its one line like data pull",
	"build-env":              "prints only the output of installers, into a task's log",
	"sftp-server":            "writes only responses to a connected client",
	"tensorboard":            "requires TensorBoard",
	"pool set":               "needs a program on the server",
	"pool rm":                "needs a pool",
	"maintain":               "prints only to standard error",
	"forward":                "prints only to standard error",
	"server":                 "prints only to standard error",
	"slurm cluster":          "prints only to standard error",
	"slurm node":             "prints only to llmos slurm cluster",
	"gateway":                "prints only to standard error",
	"setup":                  "requires hosts with sshd and systemd",
	"service uninstall":      "would remove a systemd unit from the test host",
	"service install agent":  "would install a systemd unit on the test host",
	"service install server": "would install a systemd unit on the test host",
}

const fullDiskMessage = "llmos: cannot write the output: no space left on device\n" +
	"hint: redirect the output to a writable file; any change that the command made is still in effect\n"

// allCommands returns every command below parent.
func allCommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		all = append(append(all, cmd), allCommands(cmd)...)
	}
	return all
}

func commandName(cmd *cobra.Command) string { return strings.TrimPrefix(cmd.CommandPath(), "llmos ") }

func TestFullDiskTestCoversEveryCommand(t *testing.T) {
	root, covered := CommandTree(), map[string]bool{}
	for line := range strings.Lines(fullDiskScript) {
		if cmd, _, err := root.Find(strings.Fields(strings.TrimPrefix(line, "stub:"))); err == nil {
			covered[commandName(cmd)] = true
		}
	}
	for _, cmd := range allCommands(root) {
		if name := commandName(cmd); covered[name] == (notInFullDiskScript[name] != "") {
			t.Errorf("llmos %s must be in exactly one of fullDiskScript and notInFullDiskScript", name)
		}
	}
}

// fakeJupyterMain responds to every request on the port of a notebook job.
func fakeJupyterMain() {
	_ = http.ListenAndServe("127.0.0.1:"+os.Getenv("LLMOS_PORT_NOTEBOOK"), http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
}

// TestCLIHandlesFullDiskClosedPipeAndInterrupt runs llmos as a process and checks how it exits when
// standard output is full or closed, and on Ctrl-C.
func TestCLIHandlesFullDiskClosedPipeAndInterrupt(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"queues.yaml":    "queues: [{name: vision}]\n",
		"requests.jsonl": `{"custom_id":"1","method":"POST","url":"/v1/completions","body":{"model":"m","prompt":"p"}}` + "\n",
		"trace.csv":      "timestamp,duration,num_gpus,gpu_time,cluster\n2020-01-01 08:00:00,3600.0,8,28800.0,a\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"m"}]}`) }))
	defer gateway.Close()
	_, _, _, stubDir := (&clitest.StubServer{Responses: map[string]string{
		"GetJob":           clitest.StubService,
		"Resume":           clitest.StubQuarantine,
		"RevokeCredential": `credential {id: "t-1"}`,
	}}).Start(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	shell := func(line string) (*exec.Cmd, *bytes.Buffer) {
		cmd, stderr := exec.CommandContext(ctx, "sh", "-c", line), &bytes.Buffer{}
		cmd.Dir, cmd.Stderr, cmd.Env = dir, stderr, []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "GATEWAY=" + gateway.URL}
		return cmd, stderr
	}
	checkFullDisk := func(t *testing.T, line string, cmd *exec.Cmd, stderr *bytes.Buffer) {
		if cmd.ProcessState.ExitCode() != clibase.ExitFailed || !strings.HasSuffix(stderr.String(), fullDiskMessage) {
			t.Errorf("llmos %s on a full disk ended with %v and printed\n%s\nwant exit code %d and %q",
				line, cmd.ProcessState, stderr, clibase.ExitFailed, fullDiskMessage)
		}
	}
	retryUntilSuccess := func(t *testing.T, line string) {
		wait.NoError(t, func() error {
			cmd, stderr := shell(line)
			if err := cmd.Run(); err != nil {
				return fmt.Errorf("the command %q failed: %w; stderr: %s", line, err, stderr)
			}
			return nil
		})
	}

	dev, devErr := shell("exec llmos dev --data-dir $HOME/dev --listen 127.0.0.1:0 --agent-listen 127.0.0.1:0 --gateway none --console none --devices 2xH100-80GB >/dev/full")
	if err := dev.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = dev.Process.Signal(os.Interrupt)
		_ = dev.Wait()
		checkFullDisk(t, "dev", dev, devErr)
	}()
	retryUntilSuccess(t, "llmos nodes | grep ready")

	// start runs a command that is idle after it has printed one line to the pipe that pick selects.
	start := func(t *testing.T, line string, pick func(*exec.Cmd) (io.ReadCloser, error)) (*exec.Cmd, io.Closer) {
		cmd, _ := shell("exec llmos " + line)
		cmd.Stderr = nil
		pipe, err := pick(cmd)
		if err = errors.Join(err, cmd.Start()); err == nil {
			_, err = bufio.NewReader(pipe).ReadString('\n')
		}
		if err != nil {
			t.Fatalf("reading the first output line of llmos %s failed: %v", line, err)
		}
		return cmd, pipe
	}
	checkSignal := func(t *testing.T, cmd *exec.Cmd, want syscall.Signal) {
		if _ = cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != want {
			t.Errorf("%s ended with %v, want the signal %q", cmd, cmd.ProcessState, want)
		}
	}
	t.Run("closed pipe", func(t *testing.T) {
		for _, line := range []string{"run --follow --name idle -- sh -c 'echo up; sleep 600'", "logs --follow idle", "wait -o json idle $(llmos run -- true)"} {
			cmd, pipe := start(t, line, (*exec.Cmd).StdoutPipe)
			pipe.Close()
			checkSignal(t, cmd, syscall.SIGPIPE)
		}
	})
	t.Run("interrupt", func(t *testing.T) {
		for _, line := range []string{"logs --follow idle", "exec idle -- sh -c 'echo up; sleep 600'", "run --follow -- sh -c 'echo up; sleep 600'"} {
			cmd, _ := start(t, line, (*exec.Cmd).StdoutPipe)
			_ = cmd.Process.Signal(os.Interrupt)
			checkSignal(t, cmd, syscall.SIGINT)
		}
		cmd, _ := start(t, "wait idle", (*exec.Cmd).StderrPipe)
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if _ = cmd.Wait(); cmd.ProcessState.ExitCode() != clibase.ExitInterrupted {
			t.Errorf("the CLI ended with %v after SIGTERM, want exit code %d", cmd.ProcessState, clibase.ExitInterrupted)
		}
	})
	t.Run("full disk", func(t *testing.T) {
		for line := range strings.Lines(strings.TrimSpace(fullDiskScript)) {
			line = strings.TrimSpace(line)
			if rest, ok := strings.CutPrefix(line, "until: "); ok {
				retryUntilSuccess(t, rest)
				continue
			}
			if rest, ok := strings.CutPrefix(line, "stub: "); ok {
				line = rest + " --client-dir " + stubDir
			}
			cmd, stderr := shell("exec >/dev/full llmos " + line)
			_ = cmd.Run()
			checkFullDisk(t, line, cmd, stderr)
		}
	})
}
