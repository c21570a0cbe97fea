package images

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"llmos/test/harness/fixture"
	"llmos/test/harness/imagetest"
	"llmos/test/harness/rig"
)

var (
	imageCount = flag.Int("images", 0, "number of generated images to compare with Docker")
	seed       = flag.Uint64("seed", 1, "seed of the generated images")
)

const (
	probeDir         = "/tmp/probe" // in the container
	concurrentImages = 4
)

// key names a fact that testdata/probe reports, such as the mode of a file.
type key struct{ kind, name string }

type facts map[key]string

var (
	uidKey          = key{"process", "uid"}
	directoryKey    = key{"process", "directory"}
	capabilitiesKey = key{"process", "capabilities"}
	homeKey         = key{"env", "HOME"}
)

type comparison struct {
	cluster  *fixture.Cluster
	registry *imagetest.Registry
	docker   *rig.Engine
	mount    string // of the probe
	start    time.Time
	// taskFacts come from an image that sets nothing. They have the variables that llmos gives every task.
	taskFacts facts

	compared, refused atomic.Int64
}

// TestGeneratedImagesMatchDocker has a subtest for each image. To repeat one, pass the same seed and -run 'Docker/^NUMBER$'.
func TestGeneratedImagesMatchDocker(t *testing.T) {
	if *imageCount == 0 {
		t.Skip("make e2e-images runs this test")
	}
	skipUnlessIsolated(t)
	if reason := rig.EngineSkipReason("docker"); reason != "" {
		t.Skip(reason)
	}
	c := startComparison(t)
	indexes := make(chan int)
	var workers sync.WaitGroup
	for range concurrentImages {
		workers.Go(func() {
			for i := range indexes {
				t.Run(strconv.Itoa(i), func(t *testing.T) { c.checkImage(t, i) })
			}
		})
	}
	for i := range *imageCount {
		indexes <- i
	}
	close(indexes)
	workers.Wait()
	t.Logf("seed %d: compared %d facts; neither Docker nor llmos started %d images", *seed, c.compared.Load(), c.refused.Load())
}

func startComparison(t *testing.T) *comparison {
	c := &comparison{start: time.Now().Add(-time.Second)} // file times come from a coarse clock
	dir := buildProbe(t)
	c.mount = dir + ":" + probeDir + ":ro"
	c.cluster, c.registry = startCluster(t, "", "--allow-mount", dir+":ro")
	var err error
	c.docker, err = rig.StartEngine(c.cluster.Ctx, "docker")
	c.cluster.Must(err)
	t.Cleanup(func() { c.cluster.Must(c.docker.Remove()) })
	driver, err := c.docker.Command("info", "--format", "{{.Driver}}").Output()
	c.cluster.Must(err)
	if string(driver) != "overlay2\n" {
		t.Skipf("Docker uses the storage driver %q here, and llmos applies layers as overlay2 does", driver)
	}
	plain := c.registry.Publish("plain:1", v1.ConfigFile{}, imagetest.Layer(t, baseLayer()...))
	c.taskFacts, err = c.probe(c.inSandbox(c.cluster.Ctx, plain, "--", "probe"))
	c.cluster.Must(err)
	return c
}

// buildProbe returns a directory with the static program.
func buildProbe(t *testing.T) string {
	dir := t.TempDir()
	build := exec.Command("go", "build", "-o", filepath.Join(dir, "probe"), "./testdata/probe")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("cannot build the probe: %v\n%s", err, out)
	}
	return dir
}

func (c *comparison) inSandbox(ctx context.Context, image string, args ...string) *exec.Cmd {
	return c.cluster.Command(ctx, append([]string{"run", "--follow", "--image", image, "--mount", c.mount}, args...)...)
}

func (c *comparison) inDocker(args ...string) *exec.Cmd {
	return c.docker.Command(append([]string{"run", "--rm", "--network", "host", "--log-driver", "none", "--volume", c.mount}, args...)...)
}

func (c *comparison) checkImage(t *testing.T, index int) {
	generated := generateImage(*seed, index)
	defer func() {
		if t.Failed() {
			t.Logf("image %d of seed %d:\n%v", index, *seed, generated)
		}
	}()
	var layers [][]byte
	for _, entries := range generated.layers {
		layers = append(layers, imagetest.Layer(t, entries...))
	}
	image := c.registry.Publish(fmt.Sprint("generated:", index), v1.ConfigFile{Config: generated.config}, layers...)
	if uid := c.compare(t, image, generated.config); uid != "0" { // only root can read every file
		c.compareFilesAsRoot(t, image)
	}
}

func (c *comparison) inDockerAsRoot(image string) *exec.Cmd {
	return c.inDocker("--user", "0:0", "--workdir", "/etc", "--entrypoint", "probe", image)
}

// compare runs an image with its own configuration. It returns the user's ID, or "" if Docker cannot start the image.
func (c *comparison) compare(t *testing.T, image string, config v1.Config) (uid string) {
	want, dockerErr := c.probe(c.inDocker(image))
	got, err := c.probe(c.inSandbox(t.Context(), image))
	if dockerErr != nil && err != nil {
		c.refused.Add(1)
		return ""
	}
	if dockerErr != nil && c.worksInPlaceOfDroppedFile(t, image, got) {
		return ""
	}
	if dockerErr != nil || err != nil {
		t.Errorf("only one of the two started the image\nDocker: %v\nllmos: %v", dockerErr, err)
		return ""
	}
	c.excuseProcessDifferences(t, config, want, got)
	c.checkEqual(t, want, got)
	return want[uidKey]
}

// worksInPlaceOfDroppedFile reports whether Docker has a device or a named pipe on the path of llmos's working directory.
func (c *comparison) worksInPlaceOfDroppedFile(t *testing.T, image string, sandbox facts) bool {
	docker, err := c.probe(c.inDockerAsRoot(image))
	must(t, err)
	dir, err := strconv.Unquote(sandbox[directoryKey])
	must(t, err)
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if isDroppedType(docker[key{"type", dir}]) {
			return true
		}
	}
	return false
}

func isDroppedType(kind string) bool {
	return kind == fs.ModeNamedPipe.String() || kind == (fs.ModeDevice|fs.ModeCharDevice).String()
}

// compareFilesAsRoot ignores the process.
func (c *comparison) compareFilesAsRoot(t *testing.T, image string) {
	want, dockerErr := c.probe(c.inDockerAsRoot(image))
	got, err := c.probe(c.inSandbox(t.Context(), image, "--user", "root", "--workdir", "/etc", "--", "probe"))
	if dockerErr != nil || err != nil {
		t.Fatalf("the probe failed as root\nDocker: %v\nllmos: %v", dockerErr, err)
	}
	isProcessFact := func(k key, _ string) bool { return k.kind == "process" || k.kind == "env" }
	maps.DeleteFunc(want, isProcessFact)
	maps.DeleteFunc(got, isProcessFact)
	c.checkEqual(t, want, got)
}

func (c *comparison) checkEqual(t *testing.T, want, got facts) {
	removeRuntimeFiles(want, got)
	excuseFileDifferences(t, want)
	all := maps.Clone(want)
	maps.Copy(all, got)
	c.compared.Add(int64(len(all)))
	var differences []string
	for k := range all {
		if got[k] != want[k] {
			differences = append(differences, fmt.Sprintf("%s of %q: llmos has <%s>, Docker has <%s>", k.kind, k.name, got[k], want[k]))
		}
	}
	if len(differences) > 0 {
		slices.Sort(differences)
		t.Errorf("%d differences:\n%s", len(differences), strings.Join(differences[:min(len(differences), 30)], "\n"))
	}
}

// probe runs a container. No layer has a time during the test, so all such times count as equal.
func (c *comparison) probe(cmd *exec.Cmd) (facts, error) {
	var messages strings.Builder
	cmd.Stderr = &messages
	out, err := cmd.Output()
	found := facts{}
	for line := range strings.Lines(string(out)) {
		var k key
		head, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		if _, err := fmt.Sscanf(head, "fact %s %q", &k.kind, &k.name); err != nil {
			continue
		}
		nanoseconds, _ := strconv.ParseInt(value, 10, 64) // matters only for a time
		if k.kind == "time" && nanoseconds >= c.start.UnixNano() && nanoseconds <= time.Now().UnixNano() {
			value = "during the test"
		}
		found[k] = value
	}
	if err != nil || found[key{"type", "/bin/probe"}] == "" {
		return nil, fmt.Errorf("the probe did not finish: %v: %s%.1000s", err, &messages, out)
	}
	return found, nil
}

func (f facts) removeFile(name string) {
	maps.DeleteFunc(f, func(k key, _ string) bool { return k.name == name })
}

// removeRuntimeFiles removes what is no part of the image. The generator uses none of these paths.
func removeRuntimeFiles(docker, sandbox facts) {
	docker.removeFile("/.dockerenv")
	docker.removeFile("/etc/mtab")
	for _, name := range []string{"/etc/hosts", "/etc/hostname", "/etc/resolv.conf"} { // Docker mounts these files
		sandbox.removeFile(name)
	}
	for mount := range sandbox { // the parents of the task's own directories
		for dir := filepath.Dir(mount.name); mount.kind == "mount" && docker[key{"type", dir}] == ""; dir = filepath.Dir(dir) {
			maps.DeleteFunc(sandbox, func(k key, _ string) bool { return k.name == dir && k.kind != "mount" })
		}
	}
	isMount := func(k key, _ string) bool { return k.kind == "mount" }
	maps.DeleteFunc(docker, isMount)
	maps.DeleteFunc(sandbox, isMount)
}

// excuseFileDifferences applies the row "Files" of docs/reference/containers.md to Docker's facts.
func excuseFileDifferences(t *testing.T, docker facts) {
	for k, kind := range docker {
		if k.kind != "type" {
			continue
		}
		switch {
		case isDroppedType(kind):
			docker.removeFile(k.name)
		case kind == fs.FileMode(0).String():
			mode := key{"mode", k.name}
			docker[mode] = fmt.Sprintf("%o", parseUint(t, docker[mode], 8)&^(unix.S_ISUID|unix.S_ISGID))
		}
	}
}

// excuseProcessDifferences applies the row "Root" of docs/reference/containers.md, and what docs/jobs/containers.md says about
// the task's private directory.
func (c *comparison) excuseProcessDifferences(t *testing.T, config v1.Config, docker, sandbox facts) {
	capabilities := parseUint(t, docker[capabilitiesKey], 16) &^ (1<<unix.CAP_MKNOD | 1<<unix.CAP_NET_RAW)
	docker[capabilitiesKey] = fmt.Sprintf("%016x", capabilities)
	expectPrivateDir := func(k key) {
		dir, err := strconv.Unquote(sandbox[k])
		if err == nil && sandbox[key{"mount", dir}] != "" {
			docker[k] = sandbox[k]
		} else {
			docker[k] = "the task's private directory"
		}
	}
	if config.WorkingDir == "" {
		expectPrivateDir(directoryKey)
	}
	if docker[uidKey] == "0" {
		expectPrivateDir(homeKey)
	}
	maps.DeleteFunc(sandbox, func(k key, _ string) bool { return k.kind == "env" && docker[k] == "" && c.taskFacts[k] != "" })
}

func parseUint(t *testing.T, text string, base int) uint64 {
	n, err := strconv.ParseUint(text, base, 64)
	must(t, err)
	return n
}
