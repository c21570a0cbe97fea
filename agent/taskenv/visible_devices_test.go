package taskenv

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestVisibleDevicesEnvDependsOnVendor(t *testing.T) {
	devices := map[string]*pb.Device{
		"GPU-n": {Vendor: "nvidia", Index: 3}, "GPU-a": {Vendor: "amd", Index: 1}, "amd-0000:05:00.0": {Vendor: "amd", Index: 2},
		"intel-0000:1a:00.0": {Vendor: "intel", Index: 4}, "tpu-0000:00:04.0": {Vendor: "google", Index: 5},
		"n-1-g2": {Vendor: "scripted", Index: 2}, "n-1-g3": {Vendor: "scripted", Index: 3}, "mig-1": {Vendor: "scripted", MigProfile: "1g.10gb"},
	}
	s := Site{Device: func(id string) *pb.Device { return devices[id] }}
	envForDevices := func(ids ...string) string {
		var grants []*pb.DeviceGrant
		for _, id := range ids {
			grants = append(grants, &pb.DeviceGrant{DeviceId: id})
		}
		return fmt.Sprint(s.visibleDeviceEnv(grants).variables)
	}
	for _, c := range []struct{ got, want string }{
		{envForDevices(), "[{CUDA_VISIBLE_DEVICES }]"},
		{envForDevices("GPU-n", "unheard-of"), "[{CUDA_DEVICE_ORDER PCI_BUS_ID} {CUDA_VISIBLE_DEVICES GPU-n,unheard-of}]"},
		{envForDevices("GPU-a", "amd-0000:05:00.0"), "[{ROCR_VISIBLE_DEVICES GPU-a,2} {HIP_VISIBLE_DEVICES 0,1}]"},
		{envForDevices("intel-0000:1a:00.0"), "[{CUDA_VISIBLE_DEVICES } {ZE_AFFINITY_MASK 4}]"},
		{envForDevices("n-1-g2", "n-1-g3"), "[{CUDA_VISIBLE_DEVICES 0,1}]"},
		{envForDevices("mig-1"), "[{CUDA_VISIBLE_DEVICES mig-1}]"},
		{envForDevices("tpu-0000:00:04.0"), "[{CUDA_VISIBLE_DEVICES } {TPU_VISIBLE_CHIPS 5}]"},
	} {
		if c.got != c.want {
			t.Errorf("visibleDeviceEnv() = %s, want %s", c.got, c.want)
		}
	}
	s.HasVendor = func(vendor string) bool { return vendor == vendorAMD }
	if got := envForDevices(); got != "[{CUDA_VISIBLE_DEVICES } {ROCR_VISIBLE_DEVICES }]" {
		t.Errorf("a task without devices on an AMD host gets %s, want empty CUDA_VISIBLE_DEVICES and ROCR_VISIBLE_DEVICES", got)
	}
}

func TestPartOfTPUHostGetsTopologyBounds(t *testing.T) {
	for _, c := range []struct {
		chips, onHost int
		want          string
	}{
		{1, 4, "[{TPU_VISIBLE_CHIPS 0} {TPU_CHIPS_PER_HOST_BOUNDS 1,1,1} {TPU_HOST_BOUNDS 1,1,1}]"},
		{2, 4, "[{TPU_VISIBLE_CHIPS 0,1} {TPU_CHIPS_PER_HOST_BOUNDS 1,2,1} {TPU_HOST_BOUNDS 1,1,1}]"},
		{4, 8, "[{TPU_VISIBLE_CHIPS 0,1,2,3} {TPU_CHIPS_PER_HOST_BOUNDS 2,2,1} {TPU_HOST_BOUNDS 1,1,1} {ALLOW_MULTIPLE_LIBTPU_LOAD 1}]"},
		{8, 8, "[{TPU_VISIBLE_CHIPS 0,1,2,3,4,5,6,7}]"},
		{4, 4, "[{TPU_VISIBLE_CHIPS 0,1,2,3}]"},
		{1, 1, "[{TPU_VISIBLE_CHIPS 0}]"},
	} {
		node, byID := &pb.Node{}, map[string]*pb.Device{}
		var grants []*pb.DeviceGrant
		for i := range c.onHost {
			d := &pb.Device{Id: fmt.Sprint("tpu-", i), Vendor: vendorGoogle, Index: int32(i)}
			node.Devices, byID[d.Id], grants = append(node.Devices, d), d, append(grants, wholeDeviceGrant(d.Id))
		}
		s := Site{Node: func() *pb.Node { return node }, Device: func(id string) *pb.Device { return byID[id] }}
		if got := fmt.Sprint(s.visibleDeviceEnv(grants[:c.chips]).variables[1:]); got != c.want {
			t.Errorf("visibleDeviceEnv() for %d of %d TPU chips = %s, want %s", c.chips, c.onHost, got, c.want)
		}
	}
}

func TestGPUsOfOtherUsersKeepTheirIndexes(t *testing.T) {
	gpu := &pb.Device{Vendor: vendorAMD, Index: 2, Path: "/dev/dri/renderD130"}
	files, _ := enumerateGPUFiles(&pb.Node{Devices: []*pb.Device{gpu}}, vendorAMD)
	if len(files) != 3 || files[2] != gpu.Path {
		t.Errorf("enumerateGPUFiles() = %q, want the guest agent's GPU at index 2", files)
	}
}
