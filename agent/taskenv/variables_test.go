package taskenv

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
)

// envVarSources documents, for each environment variable of a GPU task, which software reads it and
// where that is specified. A variable without an entry fails the test.
var envVarSources = map[string]string{
	"PATH, HOME, USER, LANG, TMPDIR":             "POSIX.1-2017, Base Definitions, 8 Environment Variables",
	"PYTHONUNBUFFERED, PYTHONPATH":               "Python, Command line and environment; agent/taskenv/DESIGN.md, JAX",
	"RANK, WORLD_SIZE, MASTER_ADDR, MASTER_PORT": "PyTorch, torch.distributed, Environment variable initialization",
	"LOCAL_RANK, LOCAL_WORLD_SIZE":               "PyTorch, torchrun, Environment Variables; agent/taskenv/ranks.go says when they are left out",
	"NODE_RANK":                                  "Lightning, LightningEnvironment",
	"PET_MASTER_PORT":                            "PyTorch, torch.distributed.run: each flag has a variable PET_FLAG",
	"OMPI_MCA_hwloc_base_binding_policy":         "Open MPI 4, mpirun(1), MCA parameters",
	"PRTE_MCA_hwloc_default_binding_policy":      "Open MPI 5, PRRTE, MCA parameters",
	"CUDA_VISIBLE_DEVICES":                       "NVIDIA, CUDA Programming Guide, 5.2 CUDA Environment Variables; numbers: vllm-project/vllm#13815",
	"CUDA_DEVICE_ORDER":                          "NVIDIA, CUDA Programming Guide, 5.2 CUDA Environment Variables",
	"ROCR_VISIBLE_DEVICES":                       "AMD, ROCm, GPU isolation techniques; without CUDA_VISIBLE_DEVICES, which HIP reads too",
	"HIP_VISIBLE_DEVICES":                        "AMD, HIP, Environment variables: it counts what ROCR_VISIBLE_DEVICES leaves; ray-project/ray, accelerators/amd_gpu.py wants it",
	"GLOO_SOCKET_IFNAME":                         "PyTorch, torch.distributed, Choosing the network interface to use; pytorch/gloo#223",
	"NCCL_SOCKET_IFNAME":                         "NVIDIA, NCCL, Environment Variables: a name after = is taken whole",
	"NCCL_RAS_ADDR":                              "NCCL, src/ras/client_support.cc: rasClientInitSocket",
	"NCCL_HOSTID":                                "NCCL, src/misc/utils.cc: getHostHash",
	"UCX_TLS":                                    "UCX, ucx_info -f",
	"VLLM_HOST_IP":                               "vLLM, vllm/utils/network_utils.py: get_ip",
	"OMP_NUM_THREADS":                            "OpenMP 5.2, 21.1.2; PyTorch, torchrun sets 1 for several processes; Slurm, srun --cpus-per-task",
	"NVIDIA_VISIBLE_DEVICES":                     "NVIDIA, Container Toolkit, Environment variables: void leaves the devices to CDI",
	"LLMOS_*":                                    "docs/reference/environment.md",
	"which files: the task's own GPUs and those of its attempt":  "NVIDIA/nccl#324, #1647: without the device file CUDA cannot open the memory of another process",
	"which files: those of a slice, and no neighbour's":          "NVIDIA, Multi-Instance GPU User Guide: no GPU to GPU P2P",
	"device 0 is the task's own, and the others are not visible": "NCCL, src/transport/p2p.cc: from CUDA 10.1 on peers need not be visible",
}

// envTable holds the environment of a job's last task. Its keys are the host kind with the run
// mode, the job shape, and the variable name.
type envTable map[string]map[string]map[string]string

func (tb envTable) addTaskEnv(kind, job string, env []string, tasks string) {
	found := map[string]string{}
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		found[name] = strings.NewReplacer(tasks, "TASKS", "process-", "", "container-", "").Replace(value)
	}
	found["LLMOS_NODE_VARIABLES"] = "LIST" // too wide for the table
	if strings.HasPrefix(job, "1 x") {     // A single task gets a port that varies between runs.
		found["MASTER_PORT"], found["PET_MASTER_PORT"] = "OWN", "OWN"
	}
	if tb[kind] == nil {
		tb[kind] = map[string]map[string]string{}
	}
	tb[kind][job] = found
}

// writeTable prints the full environment for the first host kind, and only the differences for the
// other kinds. It includes the source of every variable.
func (tb envTable) writeTable(t *testing.T, b *strings.Builder) {
	t.Helper()
	known := map[string]bool{}
	for names := range envVarSources {
		for name := range strings.SplitSeq(names, ", ") {
			known[name] = true
		}
	}
	jobs := []string{"1 x 1", "1 x 8", "8 x 1", "2 x 4"}
	plain := map[string]bool{}
	first := "NVIDIA, process"
	all := map[string]bool{}
	for _, kinds := range tb {
		for _, found := range kinds {
			for name := range found {
				all[name] = true
			}
		}
	}
	for _, kind := range append([]string{first}, slices.DeleteFunc(slices.Sorted(maps.Keys(tb)), func(k string) bool { return k == first })...) {
		w := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
		title := "The last task's variables: " + kind
		if kind != first {
			title = kind + ", where it is another"
		}
		fmt.Fprintf(w, "\n%s\t%s\n", title, strings.Join(jobs, "\t"))
		for _, name := range slices.Sorted(maps.Keys(all)) {
			if !known[name] && !strings.HasPrefix(name, "LLMOS_") {
				t.Errorf("%s: the task gets the environment variable %s, which has no entry in envVarSources", kind, name)
			}
			line := name
			for _, job := range jobs {
				value, set := tb[kind][job][name]
				if !set {
					value = "-"
				}
				line += "\t" + value
			}
			if !plain[line] {
				fmt.Fprintln(w, line)
			}
			if kind == first {
				plain[line] = true
			}
		}
		w.Flush()
	}
	w := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nWhy\tsource")
	for _, names := range slices.Sorted(maps.Keys(envVarSources)) {
		fmt.Fprintf(w, "%s\t%s\n", names, envVarSources[names])
	}
	w.Flush()
}

// checkMatchesGoldenFile compares got with a golden file in testdata. With the -rewrite flag, it updates the
// file.
func checkMatchesGoldenFile(t *testing.T, file, test, got string) {
	t.Helper()
	path := filepath.Join("testdata", file)
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("the output differs from the golden file %s (update with go test ./agent/taskenv -run %s -rewrite):\n%s", path, test, got)
	}
}
