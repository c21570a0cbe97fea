package upgrade

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// The scripts write random data, which is sent uncompressed, and text.
const (
	writeFileScript = `head -c 8000000 /dev/urandom > body && seq 500000 >> body && (sha256sum < body; cat body) > out`
	checkFileScript = `f=$(find -L $LLMOS_INPUTS -type f) && test "$(head -n 1 $f)" = "$(tail -n +2 $f | sha256sum)"`
	writeDirScript  = `mkdir out && cd out && head -c 8000000 /dev/urandom > random && seq 500000 > text && sha256sum random text > sums`
	checkDirScript  = `cd $LLMOS_INPUTS/* && sha256sum -c sums`
)

// TestReleasedAndCurrentAgentsExchangeData transfers artifacts in both directions between a
// released agent and a current agent. The tickets come from a released server, and then from a
// current server that has rotated the content key.
func TestReleasedAndCurrentAgentsExchangeData(t *testing.T) {
	for _, mode := range []string{"aes", "none"} {
		t.Run(mode, func(t *testing.T) {
			r := startReleasedCluster(t, "--bulk-seal", mode)
			released, current := r.c.Agents[0], r.c.Agents[1]
			exchange := func(prefix string) {
				r.writeArtifact(prefix+"old-dir", released, writeDirScript)
				r.readArtifact(prefix+"old-dir", current, checkDirScript)
				r.writeArtifact(prefix+"new-file", current, writeFileScript)
				r.readArtifact(prefix+"new-file", released, checkFileScript)
			}
			r.restartWithBinary(current, r.current)
			exchange("")

			r.restartWithBinary(r.c.Servers[0], r.current)
			r.c.MustRun("keys", "rotate", "content")
			exchange("rotated-")
		})
	}
}

// TestNewDirectoriesWaitForUpgradedReaders checks each kind of directory that a released agent or client cannot read.
func TestNewDirectoriesWaitForUpgradedReaders(t *testing.T) {
	r := startReleasedCluster(t)
	c := r.c
	released, current := c.Agents[0], c.Agents[1]
	r.restartWithBinary(c.Servers[0], r.current)
	r.restartWithBinary(current, r.current)

	r.writeArtifact("old-dir", released, writeDirScript)
	r.readArtifact("old-dir", released, checkDirScript)
	r.writeArtifact("new-dir", current, writeDirScript)
	r.checkReleasedClientReadsOnly("old-dir", "new-dir")

	c.MustRun("volume", "create", "notes", "--size", "1Gi")
	r.submitOn("write-volume", current, inVolume("notes", "echo kept > note"), "volumes: [notes]")
	r.submitOn("write-array", current, "mkdir out && touch out/$LLMOS_ARRAY_INDEX", "array: 2\noutputs: [{path: out, artifact: parts}]")
	c.MustRun("wait", "write-volume", "write-array")
	waits := []struct{ job, script, fields, content string }{
		{"input", checkDirScript, "inputs: [new-dir]", "input new-dir@1"},
		{"array", "ls $LLMOS_INPUTS/parts/0 $LLMOS_INPUTS/parts/1", "inputs: [parts]", "input parts@2"},
		{"volume", inVolume("notes", "grep kept note"), "volumes: [notes]", "volume notes"},
	}
	for _, w := range waits {
		r.submitOn(w.job, released, w.script, w.fields)
		want := w.content + " has a format that requires llmos 0.11, which excludes the outdated agents on " + released.Name
		c.WaitForStdout(want, "why", w.job)
	}

	r.checkReleasedAgentServes("new-dir", released, current)
	r.restartWithBinary(released, r.current)
	for _, w := range waits {
		c.MustRun("wait", w.job)
	}
}

// startReleasedCluster starts a released cluster with one server and two agents, and selects the current CLI.
func startReleasedCluster(t *testing.T, serverArgs ...string) *rollingUpgrade {
	old, bin := binariesOfBase(t, isPreviousRelease)
	c := fixture.StartWithTimeout(t, rig.Config{Bin: old, Servers: 1, Agents: 2, Devices: "none", Timing: "fast",
		CopyBinaries: true, NoSharedDir: true, ExtraServerArgs: serverArgs}, upgradeTimeout)
	c.Bin = bin
	return &rollingUpgrade{t: t, ctx: c.Ctx, c: c, base: baseRelease(t), upgraded: map[*rig.Process]bool{},
		old: filepath.Join(old, "llmos"), current: filepath.Join(bin, "llmos")}
}

// checkReleasedClientReadsOnly pulls two artifacts with the released CLI.
func (r *rollingUpgrade) checkReleasedClientReadsOnly(readable, unreadable string) {
	r.t.Helper()
	r.c.Bin = filepath.Dir(r.old)
	defer func() { r.c.Bin = filepath.Dir(r.current) }()
	r.c.MustRun("data", "pull", readable, filepath.Join(r.t.TempDir(), "out"))
	_, err := r.c.Run(r.ctx, "data", "pull", unreadable, filepath.Join(r.t.TempDir(), "out"))
	const exitOutdated = 78
	const want = "this client is older than llmos 0.11, and cannot read the format of this directory\n" +
		"hint: upgrade llmos on this machine to 0.11"
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != exitOutdated || !strings.Contains(err.Error(), want) {
		r.t.Errorf("llmos data pull %s returned %v, want exit code %d and %q", unreadable, err, exitOutdated, want)
	}
}

// checkReleasedAgentServes reads a directory on a new, current agent while only the released agent has a reachable copy.
func (r *rollingUpgrade) checkReleasedAgentServes(name string, released, writer *rig.Process) {
	r.t.Helper()
	r.c.WaitForStdout(released.Name, "data", "ls", name)
	writer.Kill()
	reader, err := r.c.AddAgent(r.ctx, 2)
	r.c.Must(err)
	r.c.WaitForStdout(reader.Name, "nodes")
	r.readArtifact(name, reader, checkDirScript)
	r.start(writer)
}

func (r *rollingUpgrade) writeArtifact(name string, on *rig.Process, script string) {
	r.t.Helper()
	r.submitOn("write-"+name, on, script, "outputs: [{path: out, artifact: "+name+"}]")
	r.c.MustRun("wait", "write-"+name)
}

func (r *rollingUpgrade) readArtifact(name string, on *rig.Process, script string) {
	r.t.Helper()
	r.submitOn("read-"+name, on, script, "inputs: ["+name+"]")
	r.c.MustRun("wait", "read-"+name)
}

// submitOn submits a job that runs a script on one node. fields has further lines of the job file.
func (r *rollingUpgrade) submitOn(job string, node *rig.Process, script, fields string) {
	r.t.Helper()
	file := filepath.Join(r.t.TempDir(), "job.yaml")
	text := fmt.Appendf(nil, "name: %s\nwhere: node = %s\ncommand: [sh, -c, %q]\n%s\n", job, node.Name, script, fields)
	r.c.Must(os.WriteFile(file, text, 0o644))
	r.c.MustRun("run", file)
}
