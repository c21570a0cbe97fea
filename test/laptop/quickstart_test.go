package laptop

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/fixture"
	"llmos/test/manual"
	"llmos/test/rig"
	"llmos/test/rig/mockhub"
	"llmos/test/rig/wires"
)

const bridgeIP = "10.77.0.1"

// hideOtherHostsScript is a shell script that replaces the directory $1 with an empty one that
// contains only the program and the data directory of host $2. It then runs the remaining
// arguments.
const hideOtherHostsScript = `set -e; dir=$1 name=$2; shift 2
mkdir -p "$dir/$name"; cd "$dir"
mount -t tmpfs -o mode=755 tmpfs "$dir"
mkdir "$dir/$name"; mount -c --bind "$name" "$dir/$name"
touch "$dir/$name.llmos"; mount -c --bind "$name.llmos" "$dir/$name.llmos"
cd /; exec "$@"`

// TestLaptopQuickstartFineTunesModel runs the commands of the laptop quickstart. The laptop, the
// server and two agents each have their own network and mount namespaces.
func TestLaptopQuickstartFineTunesModel(t *testing.T) {
	prefilled := os.Getenv("LLMOS_TEST_PREFILLED")
	if prefilled == "" {
		t.Skip("make e2e-laptop runs this test")
	}
	if err := wires.CheckSupport(); err != nil {
		t.Fatal(err)
	}
	if os.Getenv("LLMOS_TEST_ISOLATED") == "" {
		cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "LLMOS_TEST_ISOLATED=1"), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
		if err := cmd.Run(); err != nil {
			t.Fatal(err)
		}
		return
	}
	ips := map[string]string{"server1": "10.77.0.2", "agent1": "10.77.0.3", "agent2": "10.77.0.4", "laptop": "10.77.0.5"}
	var hosts []wires.Host
	for name, ip := range ips {
		hosts = append(hosts, wires.Host{Name: name, IP: ip})
	}
	if _, err := wires.New(hosts); err != nil {
		t.Fatal(err)
	}
	hub := startMirrors(t, prefilled)

	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := publicTempDir(t)
	onHost := func(name string) []string {
		return append(wires.CommandPrefix(name), "unshare", "--mount", "sh", "-c", hideOtherHostsScript, "sh", dir, name)
	}
	c := fixture.StartWithTimeout(t, rig.Config{
		Dir: dir, Servers: 1, Agents: 2, Devices: "1xH100-80GB", NoSharedDir: true, CopyBinaries: true,
		AgentArgs: func(int) []string { return []string{"--user", "nobody"} },
		Host: func(kind string, i int) ([]string, string) {
			name := kind + strconv.Itoa(i+1)
			if kind == "server" { // The test reads the administrator's credentials from the server's host.
				return wires.CommandPrefix(name), ips[name]
			}
			return append(onHost(name), "env", "HF_ENDPOINT="+hub.URL), ips[name]
		},
	}, 30*time.Minute)
	token, err := c.Run(c.Ctx, "token", "create", "--for", "me", "--role", "member", "--queue", "default", "--quiet")
	if err != nil {
		t.Fatal(err)
	}

	home := filepath.Join(dir, "laptop")
	l := &laptop{Cluster: c, dir: dir}
	l.writeProjectFiles("laptop/me.token", token, "laptop.llmos", "")
	script := strings.ReplaceAll(quickstartScript(t), "10.0.0.1", ips["server1"])
	argv := append(onHost("laptop"), "env", "-i", "HOME="+home, "PATH="+bin+":/usr/bin:/bin", "bash", "-ec", "cd\n"+script)
	out := l.runProgram("", argv[0], argv[1:]...).checkOutput(0, "model.safetensors", "tokenizer.json")
	t.Logf("%s%s", out.stderr, out.stdout)

	for _, agent := range c.Agents {
		steps := regexp.MustCompile(`step \d loss ([\d.]+) on `+agent.Name).FindAllStringSubmatch(out.stdout, -1)
		if len(steps) != 5 {
			t.Fatalf("%s printed %d steps, want 5", agent.Name, len(steps))
		}
		first, _ := strconv.ParseFloat(steps[0][1], 64)
		if last, _ := strconv.ParseFloat(steps[4][1], 64); last >= first {
			t.Errorf("the loss on %s went from %v to %v, want a lower loss", agent.Name, first, last)
		}
	}
	if n := hub.Downloads()["model.safetensors"]; n != 1 {
		t.Errorf("the weights were downloaded %d times, want 1", n)
	}
	if info, err := os.Stat(filepath.Join(home, "result/tuned/model.safetensors")); err != nil || info.Size() < 4*134e6 {
		t.Errorf("Stat() of the pulled model = %v, %v; want a file with all 134 million weights", info, err)
	}
}

// quickstartScript returns a shell script that creates the files and runs the commands of the page.
func quickstartScript(t *testing.T) string {
	t.Helper()
	page, err := manual.Read("docs/get-started/laptop.md")
	if err != nil {
		t.Fatal(err)
	}
	var script strings.Builder
	for _, b := range page.Blocks {
		if b.Has("file") {
			fmt.Fprintf(&script, "cat > %s <<'END'\n%sEND\n", b.Attributes["file"], b.Text)
		} else if b.Attributes["test"] == "laptop" {
			script.WriteString(b.Text)
		}
	}
	return script.String()
}

// startMirrors serves the prefilled model and wheels on the bridge. It configures the package index
// and installs uv as the manual describes for nodes without internet access.
func startMirrors(t *testing.T, prefilled string) *mockhub.Hub {
	t.Helper()
	hub := mockhub.StartOn(bridgeIP)
	t.Cleanup(hub.Close)
	if _, err := hub.Add(mockhub.Repo{ID: "HuggingFaceTB/SmolLM2-135M-Instruct", Dir: filepath.Join(prefilled, "model")}); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", bridgeIP+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() { _ = http.Serve(listener, http.FileServer(http.Dir(filepath.Join(prefilled, "wheels")))) }()

	// These mounts exist only in the test's mount namespace.
	const setup = `mkdir "$1/etc" "$1/work"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/work" /etc
mkdir -p /etc/uv
printf 'no-index = true\nfind-links = ["http://%s/"]\n' "$2" > /etc/uv/uv.toml
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
cp "$LLMOS_TEST_UV/bin/uv" /usr/local/bin`
	if out, err := exec.Command("sh", "-ec", setup, "sh", publicTempDir(t), listener.Addr().String()).CombinedOutput(); err != nil {
		t.Fatalf("cannot set up the package mirror's mounts: %v\n%s", err, out)
	}
	return hub
}
