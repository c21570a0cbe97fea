package taskenv

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	"llmos/agent/ray"
	pb "llmos/proto/llmos/v1"
)

func TestRayNodeHasTaskResources(t *testing.T) {
	s := Site{Node: func() *pb.Node { return &pb.Node{CpuMilli: 64000, MemoryBytes: 512 << 30} }}
	for _, c := range []struct {
		cpuMilli, memory int64
		wantCPUs         int
		wantMemory       int64
	}{{8000, 32 << 30, 8, 32 << 30}, {2500, 0, 2, 256 << 30}, {100, 1 << 30, 1, 1 << 30}, {0, 0, 32, 256 << 30}} {
		a := assignmentForFramework(pb.Framework_FRAMEWORK_RAY)
		a.Role.Ports = []string{"http", "ray"}
		a.Allocation.CpuMilli, a.Allocation.MemoryBytes = c.cpuMilli, c.memory
		env := s.buildEnv(a, 2)
		var got ray.Node
		err := json.Unmarshal([]byte(processsetup.Getenv(env, ray.NodeEnvVar)), &got)
		want := ray.Node{Head: "[fd00::1]:20002", Host: "10.0.0.2", Ports: map[string]int{"http": 21000, "ray": 21001}, CPUs: c.wantCPUs, GPUs: 2, MemoryBytes: c.wantMemory}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("case %+v: the node is %+v (error: %v), want %+v", c, got, err, want)
		}
		for name, want := range map[string]string{"RAY_ADDRESS": want.Head, "RAY_AUTH_MODE": "token", "RAY_USAGE_STATS_ENABLED": "0", "OMP_NUM_THREADS": ""} {
			if got := processsetup.Getenv(env, name); got != want {
				t.Errorf("%s is %q, want %q", name, got, want)
			}
		}
	}
}

func TestRayTokenIsOnlyInPrivateFile(t *testing.T) {
	s, a := Site{TasksDir: t.TempDir()}, assignmentForFramework(pb.Framework_FRAMEWORK_RAY)
	a.AttemptKey, a.Allocation.Devices = []byte(strings.Repeat("k", 32)), nil
	spec, err := s.Prepare(a, 1)
	if err != nil {
		t.Fatal(err)
	}
	path, token := processsetup.Getenv(spec.Env, "RAY_AUTH_TOKEN_PATH"), ray.Token(a.AttemptKey)
	if got, err := os.ReadFile(path); string(got) != token || !slices.Contains(spec.OwnedPaths, path) {
		t.Errorf("%s contains %q (error: %v) and the task owns %q, want an owned file with %q", path, got, err, spec.OwnedPaths, token)
	}
	if all := strings.Join(slices.Concat(spec.Command, spec.Env), " "); strings.Contains(all, token) {
		t.Errorf("the command or the environment contains the token: %s", all)
	}
}

func TestRayCommandIsExpandedLikeAnyCommand(t *testing.T) {
	s := Site{Executable: "/usr/bin/llmos"}
	for _, c := range []struct{ command, want []string }{
		{[]string{"echo", "${LLMOS_JOB_ID}"}, []string{"echo", "t-1"}},
		{[]string{"sh", "-c", "echo ${LLMOS_JOB_ID}"}, []string{"sh", "-c", "echo ${LLMOS_JOB_ID}"}},
	} {
		a := assignmentForFramework(pb.Framework_FRAMEWORK_RAY)
		a.Role.Command = c.command
		spec := exec.Spec{Command: s.buildCommand(a), Env: s.buildEnv(a, 1)}
		ExpandEnvReferences(&spec)
		if want := append([]string{"/usr/bin/llmos", "ray-task", "--"}, c.want...); !slices.Equal(spec.Command, want) {
			t.Errorf("the task runs %q, want %q", spec.Command, want)
		}
	}
}
