package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// TestReleasedAndCurrentAgentsExchangeData transfers artifacts in both directions between a
// released agent and a current agent. The tickets come from a released server, and then from a
// current server that has rotated the content key.
func TestReleasedAndCurrentAgentsExchangeData(t *testing.T) {
	old, bin := binariesOfBase(t, isPreviousRelease)
	base := baseRelease(t)
	for _, mode := range []string{"aes", "none"} {
		t.Run(mode, func(t *testing.T) {
			c := fixture.StartWithTimeout(t, rig.Config{Bin: old, Servers: 1, Agents: 2, Devices: "none", Timing: "fast",
				CopyBinaries: true, NoSharedDir: true, ExtraServerArgs: []string{"--bulk-seal", mode}}, upgradeTimeout)
			c.Bin = bin
			r := &rollingUpgrade{t: t, ctx: c.Ctx, c: c, base: base, current: filepath.Join(bin, "llmos"), upgraded: map[*rig.Process]bool{}}
			released, current := c.Agents[0], c.Agents[1]
			r.restartWithBinary(current, r.current)
			r.checkArtifactTransfersBetweenAgents("old-to-new", released, current)
			r.checkArtifactTransfersBetweenAgents("new-to-old", current, released)

			r.restartWithBinary(c.Servers[0], r.current)
			c.MustRun("keys", "rotate", "content")
			r.checkArtifactTransfersBetweenAgents("rotated-old-to-new", released, current)
			r.checkArtifactTransfersBetweenAgents("rotated-new-to-old", current, released)
		})
	}
}

// checkArtifactTransfersBetweenAgents creates an artifact on one agent and verifies it in a task on another agent. The
// artifact has random data, which is sent uncompressed, and text.
func (r *rollingUpgrade) checkArtifactTransfersBetweenAgents(name string, from, to *rig.Process) {
	r.t.Helper()
	run := func(job string, on *rig.Process, spec string) {
		r.t.Helper()
		file := filepath.Join(r.t.TempDir(), "job.yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, "name: %s\nwhere: node = %s\n%s", job, on.Name, spec), 0o644); err != nil {
			r.t.Fatal(err)
		}
		r.c.MustRun("run", file)
		r.c.MustRun("wait", job)
	}
	run("write-"+name, from, "command: [sh, -c, 'mkdir out && cd out && head -c 8000000 /dev/urandom > random && seq 500000 > text && sha256sum random text > sums']\n"+
		"outputs: [{path: out, artifact: "+name+"}]\n")
	run("read-"+name, to, "command: [sh, -c, 'cd $LLMOS_INPUTS/"+name+" && sha256sum -c sums']\ninputs: ["+name+"]\n")
	r.t.Logf("%s: %s read the artifact from %s", name, to.Name, from.Name)
}
