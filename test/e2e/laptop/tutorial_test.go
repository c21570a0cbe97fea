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
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
	"llmos/test/harness/rig/mockhub"
	"llmos/test/harness/rig/wires"
	"llmos/test/manual"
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

// vllmScript is the nodes' vllm command. It runs the real engine on a CPU.
const vllmScript = `#!/bin/sh
export PYTHONPATH=` + sitePackages + ` VLLM_CPU_OMP_THREADS_BIND=nobind VLLM_ENABLE_V1_MULTIPROCESSING=0 VLLM_NO_USAGE_STATS=1
export VLLM_HOST_IP=127.0.0.1 GLOO_SOCKET_IFNAME=lo HF_HUB_OFFLINE=1 DO_NOT_TRACK=1 OMP_NUM_THREADS=1
exec /usr/bin/python3 -m vllm.entrypoints.cli.main "$@" --dtype=float32 --enforce-eager --max-model-len=1024 \
	--max-num-batched-tokens=64 --kv-cache-memory-bytes=200000000`

// sitePackages is where all hosts find vLLM, PyTorch and the OpenAI client.
const sitePackages = "/usr/local/bin/packages"

// referenceScript prints the greedy answer that transformers computes for the downloaded model.
const referenceScript = `python3 - "$(dirname "$(find ../best -name config.json)")" <<'END'
import sys, torch
from transformers import AutoModelForCausalLM, AutoTokenizer
tokenizer = AutoTokenizer.from_pretrained(sys.argv[1])
model = AutoModelForCausalLM.from_pretrained(sys.argv[1], dtype=torch.float32)
prompt = tokenizer.apply_chat_template([{"role": "user", "content": "Who runs my jobs?"}], add_generation_prompt=True, return_dict=True, return_tensors="pt")
tokens = model.generate(**prompt, max_new_tokens=10, do_sample=False)[0, prompt["input_ids"].shape[1]:]
print("Answer:", repr(tokenizer.decode(tokens, skip_special_tokens=True)))
END`

// TestTutorialServesTheBestRun runs the commands of the tutorial. The laptop, the server and two agents
// each have their own network and mount namespaces.
func TestTutorialServesTheBestRun(t *testing.T) {
	installed := os.Getenv("LLMOS_TEST_VLLM")
	if installed == "" {
		t.Skip("make e2e-tutorial runs this test")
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
	hub := startMirrors(t, installed)
	var ranges sync.Map // a node downloads a large file in several ranges
	hub.Intercept(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet || !strings.HasSuffix(r.URL.Path, "/model.safetensors") {
			return false
		}
		if _, repeated := ranges.LoadOrStore(r.Header.Get("Range"), true); repeated {
			t.Errorf("the range %q of the weights was downloaded again, want one download", r.Header.Get("Range"))
		}
		return false
	})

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
		AgentArgs: func(int) []string {
			return []string{"--user", "nobody", "--task-env", "PYTHONPATH=" + sitePackages, "--task-env", "HF_HUB_OFFLINE=1", "--task-env", "OMP_NUM_THREADS=1"}
		},
		ServerArgs: func(int) []string { return []string{"--gateway", ips["server1"] + ":7380"} },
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
	script := strings.ReplaceAll(tutorialScript(t), "10.0.0.1", ips["server1"])
	argv := append(onHost("laptop"), "env", "-i", "HOME="+home, "PATH="+bin+":/usr/bin:/bin", "PYTHONPATH="+sitePackages, "bash", "-ec", "cd\n"+script+referenceScript)
	out := l.runProgram("", argv[0], argv[1:]...).checkOutput(0, "longer-1")
	t.Logf("%s%s", out.stderr, out.stdout)

	answers := regexp.MustCompile(`(?m)^Answer: .*`).FindAllString(out.stdout, -1)
	if len(answers) != 3 || answers[0] != answers[2] || !strings.Contains(answers[1], "An agent on each node") {
		t.Errorf("the best run, the longer run and transformers gave %q; want the first to equal the last, and the trained text in the second", answers)
	}
	runs := &pb.ListRunsResponse{}
	c.Must(protojson.Unmarshal([]byte(c.MustRun("runs", "-o", "json", "tune")), runs))
	if best := runs.Runs[0]; runs.Metric != "eval_loss" || best.Parameters["lr"] != "5e-4" || best.Metrics.GetStep() != 10 {
		t.Errorf("the runs are %v, want the rate 5e-4 first, ranked by eval_loss at step 10", runs)
	}
}

// tutorialScript returns a shell script that creates the files and runs the commands of the page.
func tutorialScript(t *testing.T) string {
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

// startMirrors serves the installed model and wheels on the bridge. It configures the package index
// and installs uv as the manual describes for nodes without internet access.
func startMirrors(t *testing.T, installed string) *mockhub.Hub {
	t.Helper()
	hub := mockhub.StartOn(bridgeIP)
	t.Cleanup(hub.Close)
	if _, err := hub.Add(mockhub.Repo{ID: "HuggingFaceTB/SmolLM2-135M-Instruct", Dir: filepath.Join(installed, "model")}); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", bridgeIP+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() { _ = http.Serve(listener, http.FileServer(http.Dir(filepath.Join(installed, "trl-wheels")))) }()

	// These mounts exist only in the test's mount namespace.
	const setup = `mkdir "$1/etc" "$1/work"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$1/etc,workdir=$1/work" /etc
mkdir -p /etc/uv
printf 'no-index = true\nfind-links = ["http://%s/"]\n' "$2" > /etc/uv/uv.toml
echo "override-dependencies = ['$(cat "$3/without-torch.txt")']" >> /etc/uv/uv.toml
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
cp "$LLMOS_TEST_UV/bin/uv" /usr/local/bin
mkdir ` + sitePackages + `
mount -o bind,ro "$3"/lib/python3.*/site-packages ` + sitePackages + `
printf '%s\n' "$4" > /usr/local/bin/vllm
chmod 755 /usr/local/bin/vllm`
	if out, err := exec.Command("sh", "-ec", setup, "sh", publicTempDir(t), listener.Addr().String(), installed, vllmScript).CombinedOutput(); err != nil {
		t.Fatalf("cannot set up the package mirror's mounts: %v\n%s", err, out)
	}
	return hub
}
