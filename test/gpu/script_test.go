package gpu

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// runWithScriptFunctions runs shell commands with the functions of check.sh, but without a cluster.
// It returns the output and the directory for the report.
func runWithScriptFunctions(t *testing.T, commands string) (output, dir string) {
	t.Helper()
	skipWithoutPython(t)
	dir = t.TempDir()
	cmd := exec.Command("bash", "-uc", `here=$PWD logs=$1 python=python3 part=demo minutes=45 deadline=9999 parts=hosts
for file in lib/*.sh parts/*.sh; do . "$file"; done
`+commands, "bash", dir)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "SITE_TOKEN=from-the-environment"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("bash with the functions of check.sh failed with %v, want success:\n%s", err, out)
	}
	return string(out), dir
}

func skipWithoutPython(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("python3 is not installed")
	}
}

func readReport(t *testing.T, dir string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "llmos-gpu-check-*"))
	if err != nil || len(files) != 1 {
		t.Fatalf("check.sh wrote the reports %v (error %v), want one", files, err)
	}
	text, err := os.ReadFile(files[0])
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestVerdictsAndExitCode(t *testing.T) {
	for _, c := range []struct{ name, commands, want string }{
		{"success", `check works true`, "pass  demo       works\n0\n"},
		{"failure has a reason", `check works equal 1 2`, "FAIL  demo       works: got '1', want '2'\n1\n"},
		{"empty values differ", `check works equal "" ""`, "FAIL  demo       works: got '', want ''\n1\n"},
		{"time limit", `deadline=0; check works false`, "skip  demo       works: the time limit of 45 minutes was reached\n2\n"},
		{"only the setup passed", `part=setup pass starts`, "pass  setup      starts\n2\n"},
		{"helper results", `relay "" <<<$'[0] result: pass a\nnoise\nresult: skip b: why\nresult: FAIL c: d: e\nresult: end'`,
			"pass  demo       a\nskip  demo       b: why\nFAIL  demo       c: d: e\n1\n"},
		{"helper crash", `relay "" <<<"result: pass a"`, "pass  demo       a\nFAIL  demo       all checks ran: the test program ended early; see the log of this part\n1\n"},
		{"no second host", `find_addresses; part_hosts`, "skip  demo       two hosts, and NCCL over InfiniBand: there is no second host; set LLMOS_CHECK_SECOND=root@HOST\n2\n"},
		{"no login", `second=host ssh=(sh -c 'echo denied >&2'); find_addresses; part_hosts`, "skip  demo       two hosts, and NCCL over InfiniBand: cannot log in to the second host: denied\n2\n"},
		{"no engine", `LLMOS_CHECK_VLLM=/missing part_vllm`, "skip  demo       vLLM is not installed; add /missing to PATH, or set LLMOS_CHECK_VLLM\n2\n"},
		{"no runtime", `LLMOS_CHECK_PODMAN=/missing part_podman`, "skip  demo       containers: Podman is not listening at /missing\n2\n"},
	} {
		if got, _ := runWithScriptFunctions(t, c.commands+"\nexit_code"); got != c.want {
			t.Errorf("%s: the verdicts and exit code are\n%q\nwant\n%q", c.name, got, c.want)
		}
	}
}

// TestImageVerdicts replaces the cluster with the answers of its commands.
func TestImageVerdicts(t *testing.T) {
	const (
		skipped = "skip  demo       GPUs in an imported image: "
		started = "pass  demo       an image starts in the agent's sandbox\n"
		usesGPU = "  demo       a container sees only its allocated GPU, and allocates GPU memory"
	)
	for _, c := range []struct{ settings, want string }{
		{"uid=1000", skipped + "only an agent that runs as root imports images"},
		{"architecture=", skipped + "the agent needs Linux 5.12"},
		{"failing=plain cause='registry docker.io is unreachable'", skipped + "the agent cannot download"},
		{"failing=plain", "FAIL  demo       an image starts in the agent's sandbox: broken\n"},
		{"failing=gpu", started + "FAIL" + usesGPU + ": broken\n"},
		{"", started + "pass" + usesGPU + "\n"},
	} {
		got, _ := runWithScriptFunctions(t, `uid=0 architecture=amd64 failing='' cause=broken llmos=why jobs=/jobs
id() { echo $uid; }; gpu_count() { echo 1; }; node() { echo "$architecture"; }; why() { echo "$cause"; }
start() { if [[ $* == *--gpus* ]]; then echo gpu; else echo plain; fi; }
ended() { :; }; is() { [ "$1" != "$failing" ]; }; succeeds() { why; is "$1"; }; device_arguments() { :; }; relay_job() { :; }
`+c.settings+"\npart_image; true")
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("with %q, part_image printed\n%swant %s", c.settings, got, c.want)
		}
	}
}

// TestNCCLTransportVerdicts replaces the cluster with a job log from two hosts.
func TestNCCLTransportVerdicts(t *testing.T) {
	const usesTCP = "FAIL  demo       %s: NCCL uses TCP although both hosts have an active RDMA port\n"
	for _, c := range []struct{ port, log, want string }{
		{"ACTIVE", "via NET/IB/0/GDRDMA", "pass  demo       %s\n"},
		{"ACTIVE", "NET/OFI Selected Provider is efa", "pass  demo       %s\n"},
		{"ACTIVE", "via NET/Socket/0", usesTCP},
		{"ACTIVE", "NET/OFI Selected provider is tcp", usesTCP},
		{"ACTIVE", "NET/IB : No device found", "skip  demo       %s: NCCL's log names no known network\n"},
		{"DOWN", "via NET/Socket/0", "skip  demo       %s: a host has no active RDMA port\n"},
	} {
		got, _ := runWithScriptFunctions(t, fmt.Sprintf(`mkdir -p "$logs/ib/a/ports/1"; echo %s >"$logs/ib/a/ports/1/state"
torch=true
remote() { sh -c "$1"; }; start_on_both() { echo job; }; succeeds() { :; }; node() { :; }
start_with_remote_service() { echo job; }; stop_jobs() { :; }
job_log() { printf '%%s\n' 'on node first' 'on node second' '%s'; }
LLMOS_CHECK_IB_DIR=$logs/ib check_nccl_between_hosts`, c.port, c.log))
		for _, claim := range []string{"NCCL uses RDMA between the hosts", "NCCL uses RDMA between a job and its service"} {
			if want := fmt.Sprintf(c.want, claim); !strings.Contains(got, want) {
				t.Errorf("check_nccl_between_hosts with the port state %s and the log %q printed\n%swant %s", c.port, c.log, got, want)
			}
		}
	}
}

// TestP2PVerdicts replaces the cluster with the log of a job on the first and last of three GPUs.
func TestP2PVerdicts(t *testing.T) {
	const (
		although = " although nvidia-smi reports P2P between the GPUs\n"
		noP2P    = "skip  demo       %s: nvidia-smi reports no P2P over NVLink or a PCI switch between the GPUs\n"
	)
	for _, c := range []struct{ link, p2p, log, want string }{
		{"NV18", "OK", "via P2P/CUMEM", "pass  demo       %s\n"},
		{"NV18", "OK", "via SHM/direct/direct", "FAIL  demo       %s: NCCL uses SHM" + although},
		{"PIX", "OK", "via P2P/IPC via NET/Socket/0", "FAIL  demo       %s: NCCL uses NET and P2P" + although},
		{"SYS", "OK", "via SHM/direct/direct", noP2P},
		{"PIX", "CNS", "via SHM/direct/direct", noP2P},
		{"NV18", "OK", "", "skip  demo       %s: NCCL's log names no transport\n"},
	} {
		got, _ := runWithScriptFunctions(t, fmt.Sprintf(`PATH=$here/testdata:$PATH torch=true jobs=.
export GPU_LINK=%s GPU_P2P=%s
printf 'GPU %%s: H100 (UUID: GPU-%%s)\n' 0 aa 1 bb 2 cc >"$logs/gpus"
gpu_count() { echo 3; }; needs_torch() { :; }; start() { echo job; }; succeeds() { :; }
job_log() { printf '%%s\n' 'task devices GPU-cc' 'task devices GPU-aa' '%s'; }
part_ranks`, c.link, c.p2p, c.log))
		for _, claim := range []string{"NCCL uses P2P within a task", "NCCL uses P2P between two tasks on one host"} {
			if want := fmt.Sprintf(c.want, claim); !strings.Contains(got, want) {
				t.Errorf("part_ranks with the link %s, the P2P status %s and the log %q printed\n%swant %s", c.link, c.p2p, c.log, got, want)
			}
		}
	}
}

// TestTransferReadsHostIDAsNCCLDoes runs the job's side of transfer.py against a service with the
// host ID "peer". The job must fail if it has the same ID.
func TestTransferReadsHostIDAsNCCLDoes(t *testing.T) {
	skipWithoutPython(t)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"host_id": "peer", "node": "second"}`)
	}))
	defer service.Close()
	file := filepath.Join(t.TempDir(), "nccl.conf")
	if err := os.WriteFile(file, []byte("#NCCL_HOSTID=comment\nNCCL_DEBUG=INFO\nNCCL_HOSTID=peer\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		env    []string
		isSame bool
	}{
		{[]string{"NCCL_HOSTID=peer"}, true},
		{[]string{"NCCL_CONF_FILE=" + file}, true},
		{[]string{"NCCL_CONF_FILE=" + file, "NCCL_HOSTID=own"}, false},
	} {
		cmd := exec.Command("python3", "-B", "jobs/transfer.py", "job", "hostid", "")
		cmd.Env = append(c.env, "PATH="+os.Getenv("PATH"), "LLMOS_SERVICE_ADDRS_PEER="+service.Listener.Addr().String())
		out, err := cmd.CombinedOutput()
		isSame := strings.Contains(string(out), "RuntimeError: both tasks have the host ID peer")
		if isSame != c.isSame || (err != nil) != c.isSame {
			t.Errorf("transfer.py with %q ended with %v, want a failure for equal host IDs: %t\n%s", c.env, err, c.isSame, out)
		}
	}
}

// TestPageCacheVerdicts uses a simulated NUMA tree, in which node 2 is the memory of a GPU.
func TestPageCacheVerdicts(t *testing.T) {
	const claim = "  demo       page cache in GPU memory does not block a GPU"
	for _, c := range []struct{ cachedKiB, blocked, want string }{
		{"3000000", "false", "pass" + claim + "\n"},
		{"3000000", "true", "FAIL" + claim + ": DEVICE_HEALTH_OK\n"},
		{"0", "false", "skip" + claim + ": could not put 2 GiB of page cache into node2\n"},
	} {
		got, _ := runWithScriptFunctions(t, fmt.Sprintf(`cd "$logs"; mkdir node0 node2; echo 'GPU 0: GB200 (UUID: GPU-aa)' >gpus; echo 0-71 >node0/cpulist; echo >node2/cpulist
echo 'Node 0 MemTotal: 100 kB' >node0/meminfo; printf 'Node 2 MemTotal: 9000000 kB\nNode 2 FilePages: %s kB\n' >node2/meminfo
node() { echo 102400; }; devices() { echo DEVICE_HEALTH_OK; }; numactl() { :; }; within() { %s; }
LLMOS_CHECK_NUMA_DIR=$logs part_pagecache`, c.cachedKiB, c.blocked))
		if want := "pass  demo       the node's memory capacity excludes GPU memory\n" + c.want; got != want {
			t.Errorf("part_pagecache printed\n%swant\n%s", got, want)
		}
	}
}

func TestReportHasLogsButNoSecrets(t *testing.T) {
	_, dir := runWithScriptFunctions(t, `secret known-hidden
detail <<'EOF'
engine args: known-hidden from-the-environment {'api_key': ['hidden1'], 'max_tokens': 16}
llmos agent --token hidden2 HF_TOKEN=hidden3 Authorization: Bearer hidden456
sk-llmos-hidden0123456789abcdef llmos1.c-0123.hidden0123456789.a.b https://user:hidden@example.com/a?X-Amz-Signature=hidden
-----BEGIN EC PRIVATE KEY-----
hidden
-----END EC PRIVATE KEY-----
CUDA error 802
EOF
echo 'driver 570' >"$logs/versions"
fail works "the key known-hidden is wrong"
write_report "$logs"`)
	report := readReport(t, dir)
	if strings.Contains(report, "hidden") || strings.Contains(report, "from-the-environment") {
		t.Errorf("write_report wrote a secret, want every secret redacted:\n%s", report)
	}
	for _, want := range []string{"0 passed, 1 failed, 0 skipped", "works: the key REDACTED is wrong", "driver 570", "CUDA error 802", "'max_tokens': 16"} {
		if !strings.Contains(report, want) {
			t.Errorf("the report of write_report lacks %q, want it kept:\n%s", want, report)
		}
	}
}

func TestHostWithoutGPUSkipsEveryPart(t *testing.T) {
	skipWithoutPython(t)
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	cmd := exec.Command("./check.sh", dir)
	cmd.Env = []string{"PATH=" + testdata + ":" + os.Getenv("PATH"), "LLMOS_CHECK_PROGRAM=/bin/true"}
	out, err := cmd.CombinedOutput()
	if exit := new(exec.ExitError); !errors.As(err, &exit) || exit.ExitCode() != 2 {
		t.Fatalf("check.sh without a GPU ended with %v, want exit code 2\n%s", err, out)
	}
	report := readReport(t, dir)
	if !strings.Contains(report, ": 0 passed, 0 failed, ") || !strings.Contains(report, "\nskip  sglang     nvidia-smi is missing or lists no GPU\n") {
		t.Errorf("check.sh without a GPU reported\n%s\nwant every part skipped", report)
	}
}

// TestEngineClientDetectsFaults runs engine_client.py against a server that ignores keys, adapters
// and model names, truncates Messages streams, and rejects the burst.
func TestEngineClientDetectsFaults(t *testing.T) {
	skipWithoutPython(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request struct {
			MaxTokens int `json:"max_tokens"`
		}
		_ = json.NewDecoder(r.Body).Decode(&request)
		switch {
		case r.URL.Path == "/health_generate":
			w.WriteHeader(http.StatusNotFound)
		case r.URL.Path == "/v1/messages":
			fmt.Fprint(w, "data: {\"type\": \"message_start\"}\n\n")
		case request.MaxTokens == 4:
			http.Error(w, "busy", http.StatusTooManyRequests)
		default:
			fmt.Fprint(w, `{"usage": {"completion_tokens": 1}, "choices": [{"message": {"content": "Tokyo"}}], "data": []}`)
		}
	}))
	defer server.Close()
	cmd := exec.Command("python3", "-B", "jobs/engine_client.py", "--engine=vllm", "--gateway="+server.URL, "--replica="+server.URL, "--model=m", "--adapter=a", "--ranks=1", "--slots=4")
	cmd.Env = append(os.Environ(), "GATEWAY_KEY=a", "ENGINE_KEY=b")
	out, err := cmd.CombinedOutput()
	var verdicts []string
	for line := range strings.Lines(string(out)) {
		if f := strings.Fields(line); len(f) > 1 {
			verdicts = append(verdicts, f[1])
		}
	}
	if want := "pass FAIL FAIL skip FAIL skip FAIL FAIL FAIL FAIL end"; err != nil || strings.Join(verdicts, " ") != want {
		t.Errorf("engine_client.py ended with the error %v and printed\n%swant the verdicts %s", err, out, want)
	}
}

// TestDeviceFileVerdicts uses /dev/null as a device file that the task can open.
func TestDeviceFileVerdicts(t *testing.T) {
	got, _ := runWithScriptFunctions(t, `export LLMOS_DEVICES=own
relay "" < <(python3 -B jobs/probe.py files own=/dev/null other=/dev/null /missing)
devices() { echo own=/dev/null other=/missing; }
relay "" < <(python3 -B jobs/probe.py files $(device_arguments | grep =))`)
	const want = `pass  demo       a task can open the device file of its GPU
FAIL  demo       a task cannot open the device files of other GPUs: the task can open /dev/null
FAIL  demo       a task can open the shared device files (missing): the task cannot open /missing
pass  demo       a task can open the device file of its GPU
skip  demo       a task cannot open the device files of other GPUs: no other GPU has a device file
skip  demo       a task can open the shared device files (none): the host has no such files
`
	if got != want {
		t.Errorf("probe.py files printed the verdicts\n%swant\n%s", got, want)
	}
}

func TestVisibleDevices(t *testing.T) {
	got, _ := runWithScriptFunctions(t, `printf '%s\n' 'GPU 0: A (UUID: GPU-aa)' 'GPU 1: A (UUID: GPU-ab)' '  MIG 1g.5gb Device 0: (UUID: MIG-c1)' \
  '  MIG 1g.5gb Device 1: (UUID: MIG-c2)' >"$logs/gpus"
show() { echo "${CUDA_VISIBLE_DEVICES-unset}:" $(visible_devices | cut -d ' ' -f 3) $(has_hidden_gpus || echo all); }
show
for CUDA_VISIBLE_DEVICES in '' 0 1,0 GPU-ab GPU-a MIG-c2 0,7,1 -1; do show; done`)
	const want = `unset: GPU-aa GPU-ab MIG-c1 MIG-c2 all
:
0: GPU-aa
1,0: GPU-ab MIG-c1 MIG-c2 GPU-aa all
GPU-ab: GPU-ab MIG-c1 MIG-c2
GPU-a:
MIG-c2: MIG-c2
0,7,1: GPU-aa
-1:
`
	if got != want {
		t.Errorf("visible_devices printed\n%swant\n%s", got, want)
	}
}
