package rig

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"llmos/agent/exec/procfs"
	"llmos/test/harness/wait"
)

// EngineImage is the base test image of an Engine. It is built from scratch with a static busybox,
// MPIRun, and the host's C library, which the llmos binary needs.
const EngineImage = "llmos-test/busybox:1"

// EngineCustomImage is a test image that sets its own user, home directory, working directory and
// entrypoint. It has no /tmp and sets no PATH.
const EngineCustomImage = "llmos-test/own:1"

// MPIRun is a shell script that imitates Open MPI's mpirun. It starts the program under the fork
// agent, locally and through the remote shell on the following hosts of the host file. The script
// fails if any of those processes fails.
const MPIRun = `#!/bin/sh
count=$2
shift 2 # -np N
set -- $OMPI_MCA_orte_fork_agent "$@"
for host in $(head -n $count "${OMPI_MCA_orte_default_hostfile:-/dev/null}" | tail -n +2 | cut -d' ' -f1); do
  $OMPI_MCA_plm_rsh_agent $host "$@" & pids="$pids $!"
done
"$@" & pids="$pids $!"
code=0
for pid in $pids; do wait $pid || code=$?; done
exit $code
`

// engineTools lists the busybox commands that the images provide.
var engineTools = strings.Fields("sh cat echo id sleep env ls df tail head touch pwd grep stty tty kill true cut seq")

// EngineKinds lists the container runtimes that tests can start.
var EngineKinds = []string{"docker", "podman"}

// Engine is a private Docker or Podman daemon for tests. It has its own directory and socket, and
// no container network. It starts with EngineImage and EngineCustomImage loaded.
type Engine struct {
	Kind, Socket string

	StopsContainers bool // Docker only: from the next Start, stopping the daemon stops its containers (Docker's default)

	dir     string
	program string // path of the daemon binary after Replace; empty for the installed binary
	cmd     *exec.Cmd
	ended   <-chan struct{} // closed when cmd exits; nil before the first Start
}

// enginePrograms lists the programs that each runtime needs and the Debian packages that provide
// them.
var enginePrograms = map[string]struct {
	programs []string
	packages string
}{
	"docker": {[]string{"dockerd", "runc", "busybox"}, "docker.io, runc, busybox-static"},
	"podman": {[]string{"podman", "runc", "busybox"}, "podman, runc, busybox-static"},
}

// EngineSkipReason returns the reason why this machine cannot start an Engine of the given kind, or
// "" if it can.
func EngineSkipReason(kind string) string {
	if os.Geteuid() != 0 {
		return "only root can start a container engine"
	}
	for _, program := range enginePrograms[kind].programs {
		if _, err := exec.LookPath(program); err != nil {
			return program + " is not installed (Debian: " + enginePrograms[kind].packages + ")"
		}
	}
	return ""
}

// StartEngine starts an Engine of the given kind and loads the test images.
func StartEngine(ctx context.Context, kind string) (*Engine, error) {
	dir, err := os.MkdirTemp("", "llmos-"+kind+"-")
	if err != nil {
		return nil, err
	}
	e := &Engine{Kind: kind, dir: dir, Socket: filepath.Join(dir, "sock")}
	if err = e.Start(ctx); err == nil {
		err = e.loadImages(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, e.Remove())
	}
	return e, nil
}

// Start starts the daemon, for example after Stop, and waits until it responds.
func (e *Engine) Start(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*startTimeout)
	defer cancel()
	log, err := os.Create(filepath.Join(e.dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	if e.cmd, err = e.daemonCommand(); err != nil {
		return err
	}
	e.cmd.Stdout, e.cmd.Stderr = log, log
	e.cmd.Dir = e.dir // Podman writes files to its working directory
	// Pdeathsig stops the daemon when the starting thread exits, and therefore when this process
	// exits.
	e.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	started, ended := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread()
		defer close(ended)
		err := e.cmd.Start()
		started <- err
		if err == nil {
			_ = e.cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return err
	}
	e.ended = ended
	err = wait.Poll(ctx, func() error {
		resp, err := e.sendRequest(ctx, http.MethodGet, "/_ping", nil)
		if err == nil {
			return resp.Close()
		}
		select {
		case <-ended:
			return wait.Permanent(err)
		default:
			return err
		}
	})
	if err != nil {
		output, _ := os.ReadFile(log.Name())
		return fmt.Errorf("the container runtime does not respond: %w: %s", err, output)
	}
	return nil
}

// podmanConf sets ulimits low enough for a root user that lacks CAP_SYS_RESOURCE.
const podmanConf = `[containers]
default_ulimits = ["nofile=1024:4096", "nproc=1024:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
`

// podmanRegistries makes Podman use plain HTTP for local registries, as Docker does.
const podmanRegistries = `unqualified-search-registries = ["docker.io"]
[[registry]]
location = "127.0.0.1"
insecure = true
`

// daemonCommand returns the command that starts the daemon.
func (e *Engine) daemonCommand() (*exec.Cmd, error) {
	if e.Kind == "docker" {
		return exec.Command(cmp.Or(e.program, "dockerd"), "--data-root", e.dir+"/data", "--exec-root", e.dir+"/exec", "-H", "unix://"+e.Socket, "--pidfile", e.dir+"/pid",
			"--bridge=none", "--iptables=false", fmt.Sprintf("--live-restore=%t", !e.StopsContainers), "--exec-opt", "native.cgroupdriver=cgroupfs"), nil
	}
	if err := os.WriteFile(e.podmanConf(), []byte(podmanConf), 0o644); err != nil {
		return nil, err
	}
	registries := filepath.Join(e.dir, "registries.conf")
	if err := os.WriteFile(registries, []byte(podmanRegistries), 0o644); err != nil {
		return nil, err
	}
	cmd := e.podmanCommand("system", "service", "--time", "0", "unix://"+e.Socket)
	cmd.Env = append(cmd.Env, "CONTAINERS_REGISTRIES_CONF="+registries)
	if e.program != "" {
		cmd.Path = e.program
	}
	return cmd, nil
}

func (e *Engine) podmanConf() string { return filepath.Join(e.dir, "containers.conf") }

func (e *Engine) podmanCommand(args ...string) *exec.Cmd {
	cmd := exec.Command("podman", append([]string{"--root", e.dir + "/data", "--runroot", e.dir + "/run", "--tmpdir", e.dir + "/tmp"}, args...)...)
	cmd.Env = append(os.Environ(), "CONTAINERS_CONF="+e.podmanConf())
	return cmd
}

// Command returns a docker or podman CLI command that targets this Engine.
func (e *Engine) Command(args ...string) *exec.Cmd {
	if e.Kind == "docker" {
		return exec.Command("docker", append([]string{"-H", "unix://" + e.Socket}, args...)...)
	}
	return e.podmanCommand(args...)
}

// Stop stops the daemon gracefully. Containers keep running unless StopsContainers is set.
func (e *Engine) Stop() {
	if e.ended != nil {
		_ = e.cmd.Process.Signal(syscall.SIGTERM)
		<-e.ended
	}
}

// Kill stops the daemon with SIGKILL.
func (e *Engine) Kill() {
	if e.ended != nil {
		_ = e.cmd.Process.Kill()
		<-e.ended
		// Docker's containerd dies with the daemon. Remove the stale PID file, or the next daemon
		// would mistake any process that reuses the PID for containerd.
		_ = os.Remove(filepath.Join(e.dir, "exec/containerd/containerd.pid"))
	}
}

// Replace simulates an upgrade by making the next Start run the daemon binary from a different
// path.
func (e *Engine) Replace() error {
	name := map[string]string{"docker": "dockerd", "podman": "podman"}[e.Kind]
	from, err := exec.LookPath(name)
	if err != nil {
		return err
	}
	program, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if e.program != "" { // a repeated upgrade needs another new path
		name = filepath.Base(e.program) + "+"
	}
	e.program = filepath.Join(e.dir, name)
	return os.WriteFile(e.program, program, 0o755)
}

// Containers returns the names of all containers, including stopped containers.
func (e *Engine) Containers(ctx context.Context) (names []string, err error) {
	resp, err := e.sendRequest(ctx, http.MethodGet, "/containers/json?all=1", nil)
	if err != nil {
		return nil, err
	}
	defer resp.Close()
	var found []struct{ Names []string }
	err = json.NewDecoder(resp).Decode(&found)
	for _, c := range found {
		names = append(names, strings.Join(c.Names, " "))
	}
	return names, err
}

// Remove stops the daemon and its helpers, unmounts its mounts and deletes its directory.
func (e *Engine) Remove() error {
	e.Stop()
	helpersErr := e.killHelpers()
	const mountsMax = 256
	for range mountsMax {
		at := e.findMount()
		if at == "" || syscall.Unmount(at, syscall.MNT_DETACH) != nil {
			break
		}
	}
	return errors.Join(helpersErr, os.RemoveAll(e.dir))
}

// killHelpers kills the processes that still use the stopped daemon's storage. When a container exits,
// Podman's monitor starts such a process, which would create files in the Engine's directory again.
func (e *Engine) killHelpers() error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		helpers := processesUsing(e.dir + "/data")
		if len(helpers) == 0 {
			return nil
		}
		for _, pid := range helpers {
			_ = syscall.Kill(pid, syscall.SIGKILL) // the process may have exited
		}
		return fmt.Errorf("processes %v still use %s", helpers, e.dir)
	})
}

// findMount returns a mount point below the Engine's directory, or "" if there is none.
func (e *Engine) findMount() string {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return ""
	}
	for _, m := range procfs.ParseMounts(string(table)) {
		if strings.HasPrefix(m.Mountpoint, e.dir+"/") {
			return m.Mountpoint
		}
	}
	return ""
}

// sendRequest sends an API request to the daemon and returns the body of a successful response.
func (e *Engine) sendRequest(ctx context.Context, method, path string, body io.Reader) (io.ReadCloser, error) {
	r, err := http.NewRequestWithContext(ctx, method, "http://engine"+path, body)
	if err != nil {
		return nil, err
	}
	r.Header.Set("X-Registry-Auth", "e30=") // base64 of "{}": no credentials
	c := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", e.Socket)
	}}}
	resp, err := c.Do(r)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode >= http.StatusMultipleChoices {
		defer resp.Body.Close()
		output, _ := io.ReadAll(resp.Body)
		return nil, fmt.Errorf("%s: %s", resp.Status, output)
	}
	return resp.Body, nil
}

// loadImages builds the test images from the host's busybox.
func (e *Engine) loadImages(ctx context.Context) error {
	own := []string{"ENV HOME=/home/app", "USER app", "WORKDIR /workspace", `ENTRYPOINT ["/bin/echo","serving"]`}
	return errors.Join(e.loadImage(ctx, EngineImage, []string{"tmp/"}, "ENV PATH=/bin"), e.loadImage(ctx, EngineCustomImage, []string{"workspace/", "home/", "home/app/"}, own...))
}

func (e *Engine) loadImage(ctx context.Context, image string, dirs []string, changes ...string) error {
	archive, err := engineArchive(dirs)
	if err != nil {
		return err
	}
	at := strings.LastIndexByte(image, ':')
	name, tag := image[:at], image[at+1:]
	query := url.Values{"fromSrc": {"-"}, "repo": {name}, "tag": {tag}, "changes": changes}
	if e.Kind == "podman" { // Podman 4.3 ignores the tag parameter, and later versions append it
		query.Set("repo", image)
		query.Del("tag")
	}
	resp, err := e.sendRequest(ctx, http.MethodPost, "/images/create?"+query.Encode(), archive)
	if err != nil {
		return err
	}
	defer resp.Close()
	output, err := io.ReadAll(resp)
	if err == nil && bytes.Contains(output, []byte(`"error"`)) {
		err = fmt.Errorf("import the image: %s", output)
	}
	return err
}

// engineUser is the passwd entry of a user that exists only in the images.
const engineUser = "app:x:54321:54321::/home/app:/bin/sh\n"

// BaseLayer returns the files of EngineImage as a tar archive.
func BaseLayer() ([]byte, error) {
	archive, err := engineArchive([]string{"tmp/"})
	if err != nil {
		return nil, err
	}
	return io.ReadAll(archive)
}

// engineArchive returns a tar archive of an image's root file system. The given directories are
// created world-writable.
func engineArchive(dirs []string) (io.Reader, error) {
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		return nil, err
	}
	program, err := os.ReadFile(busybox)
	if err != nil {
		return nil, err
	}
	files := map[string][]byte{"bin/busybox": program, "bin/mpirun": []byte(MPIRun), "etc/passwd": []byte(engineUser)}
	libraries, err := cLibraryFiles()
	if err != nil {
		return nil, err
	}
	for _, path := range libraries {
		if files[strings.TrimPrefix(path, "/")], err = os.ReadFile(path); err != nil {
			return nil, err
		}
	}
	var entries []*tar.Header
	for _, d := range []string{"bin/", "proc/", "dev/", "sys/", "etc/"} {
		entries = append(entries, &tar.Header{Name: d, Typeflag: tar.TypeDir, Mode: 0o755})
	}
	for _, d := range dirs {
		entries = append(entries, &tar.Header{Name: d, Typeflag: tar.TypeDir, Mode: 0o1777})
	}
	for _, name := range engineTools {
		entries = append(entries, &tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox", Mode: 0o777})
	}
	entries = append(entries, &tar.Header{Name: "bin/plain", Typeflag: tar.TypeReg, Mode: 0o644})
	for name, data := range files {
		entries = append(entries, &tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(data))})
	}
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, h := range entries {
		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(files[h.Name]); err != nil {
			return nil, err
		}
	}
	return &archive, w.Close()
}

// cLibraryFiles returns the paths of the host's C library and dynamic loader, found by running ldd
// on /bin/sh.
func cLibraryFiles() (files []string, err error) {
	out, err := exec.Command("ldd", "/bin/sh").Output()
	if err != nil {
		return nil, fmt.Errorf("find the C library: %w", err)
	}
	for _, word := range strings.Fields(string(out)) {
		if strings.HasPrefix(word, "/") {
			files = append(files, word)
		}
		// Go links with this part of glibc. Only a linker that defaults to --as-needed omits it.
		if dir, ok := strings.CutSuffix(word, "/libc.so.6"); ok {
			files = append(files, dir+"/libresolv.so.2")
		}
	}
	return files, nil
}
