package processsetup

import (
	"slices"
	"strings"
	"testing"
)

func TestGPUIndicesCountOnlyAccessibleDevices(t *testing.T) {
	host := []string{"/dev/nvidia2", "/dev/nvidia0", "/dev/nvidia1", "/dev/nvidia3"} // The host's GPUs are listed in PCI bus order.
	for _, c := range []struct {
		name, own, open, unsure, want string
	}{
		{"its own alone", "0", "0", "", "0"},
		{"its own alone, in their order", "1 2", "1 2", "", "1,0"},
		{"those of other ranks too", "1", "0 1 3", "", "1"},
		{"all of the host", "1", "0 1 2 3", "", "2"},
		{"one that it cannot open", "1", "0", "", "GPU-x"},
		{"a divided or failed one that it can open", "1", "1 3", "3", "GPU-x"},
		{"the same, which it cannot open", "1", "1", "3", "0"},
		{"one that is not known", "9", "9", "", "GPU-x"},
	} {
		files := func(numbers string) (out []string) {
			for _, n := range strings.Fields(numbers) {
				out = append(out, "/dev/nvidia"+n)
			}
			return out
		}
		s := GPUVariable{Name: "CUDA_VISIBLE_DEVICES", Value: "GPU-x", DeviceFiles: files(c.own), HostDeviceFiles: host, AmbiguousFiles: files(c.unsure)}
		env := []string{"A=1", "CUDA_VISIBLE_DEVICES=GPU-x", "MINE=" + GPUPlaceholder(s.Name)}
		command := []string{"serve", "--gpus=" + GPUPlaceholder(s.Name) + "."}
		ResolveGPUIndices([]GPUVariable{s}, func(file string) bool { return slices.Contains(files(c.open), file) }, env, command)
		if got, want := strings.Join(append(env, command...), " "), "A=1 CUDA_VISIBLE_DEVICES="+c.want+" MINE="+c.want+" serve --gpus="+c.want+"."; got != want {
			t.Errorf("%s: the environment and command with GPU indices are %s, want %s", c.name, got, want)
		}
	}
	taskDir := []string{"CUDA_VISIBLE_DEVICES=7"}
	if ResolveGPUIndices([]GPUVariable{{Name: "CUDA_VISIBLE_DEVICES", Value: "GPU-x", DeviceFiles: host[:1], HostDeviceFiles: host}}, func(string) bool { return true }, taskDir); taskDir[0] != "CUDA_VISIBLE_DEVICES=7" {
		t.Errorf("ResolveGPUIndices() changed the job's own variable to %s, want it unchanged", taskDir[0])
	}
}
