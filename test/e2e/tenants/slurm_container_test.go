package tenants

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/fixture"
)

// containerProbeScript tries each path as a mount, directly and through a link, and as an image.
const containerProbeScript = `box="srun --container-image=%s --container-mounts=%s"
$box echo "a container ran"
ln -s / $LLMOS_JOB_DIR/root
for path in %s; do
	$box,$path:/m true && echo "allowed: mount $path"
	$box,$LLMOS_JOB_DIR/root$path:/m true && echo "allowed: link $path"
	$box --container-image=$path/file true && echo "allowed: image $path"
	$box cat $path/file
done
$box,%s:/m grep -rs . /m
$box sh -c 'cat /proc/*/environ; [ -w /usr ] && echo "allowed: write"' | grep -a 'allowed\|blue'
echo "probe done"`

// testContainerStepIsolation checks that the container of a step reaches none of blue's files.
func testContainerStepIsolation(t *testing.T) {
	image := fixture.UseRealApptainer(t)
	c := startCluster(t, clusterOptions{agentArgs: []string{"--cpu", "8", "--allow-mount", "/usr:ro", "--allow-mount", "/etc/alternatives:ro"}})
	victim := c.shellJobSpec("victim", "blue", fmt.Sprintf(`for dir in "$HOME" "$TMPDIR" "$XDG_CACHE_HOME" "$LLMOS_JOB_DIR"; do
	cp %s "$dir/file"; echo "$VALUE" >>"$dir/file"; echo "$VALUE" >"$dir/text"; realpath "$dir"
done; echo ready; sleep 3600`, image))
	victim.Roles[0].Env = map[string]string{"VALUE": blueMarker}
	dirs, _, _ := strings.Cut(c.WaitForLog(c.submitJob(c.users["bea"], victim), "ready"), "ready")
	paths := append(strings.Fields(dirs), c.Dir, filepath.Join(c.Dir, "agent1"), "/etc", "/proc/1/root")
	script := fmt.Sprintf(containerProbeScript, image, fixture.HostProgramMounts, strings.Join(paths, " "), c.SharedDir())
	log := c.WaitForLog(c.sbatchInRed(c.users["rita"], script), "probe done")
	c.checkNoMarker("the log of container steps in red", log)
	if strings.Contains(log, "allowed: ") || !strings.Contains(log, "a container ran") {
		t.Errorf("container steps in red must run, and must not reach blue's files, but printed:\n%s", log)
	}
}
