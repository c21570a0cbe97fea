//go:build cgo && linux

package nvidia

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxh100"
)

func TestMIGSliceHasItsOwnCapabilityFiles(t *testing.T) {
	const name = "NVIDIA H100 80GB HBM3 MIG 1g.10gb"
	instance := func(uuid string, gi, ci int) *mock.Device {
		d := newMockMIGSlice(uuid, name, 9728)
		d.GetGpuInstanceIdFunc = func() (int, nvml.Return) { return gi, nvml.SUCCESS }
		d.GetComputeInstanceIdFunc = func() (int, nvml.Return) { return ci, nvml.SUCCESS }
		return d
	}
	lib, root := dgxh100.New(), t.TempDir()
	enableMIG(t, lib, 1, instance("MIG-a", 7, 0), instance("MIG-b", 8, 1), instance("MIG-c", 9, 0), newMockMIGSlice("MIG-d", name, 9728))
	for dir, minor := range map[string]int{"gi7": 201, "gi7/ci0": 202, "gi8": 210, "gi8/ci1": 212} {
		dir = filepath.Join(root, capsProcDir, "gpu1/mig", dir)
		text := fmt.Appendf(nil, "DeviceFileMinor: %d\nDeviceFileMode: 292\n", minor)
		if err := errors.Join(os.MkdirAll(dir, 0o755), os.WriteFile(dir+"/access", text, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	var m migSlices
	m.update(requestDevices(t, lib, t.TempDir(), 1)[0].Devices)
	for uuid, want := range map[string]string{
		"MIG-a": "[/dev/nvidia-caps/nvidia-cap201 /dev/nvidia-caps/nvidia-cap202] <nil>",
		"MIG-b": "[/dev/nvidia-caps/nvidia-cap210 /dev/nvidia-caps/nvidia-cap212] <nil>",
		"MIG-c": "[] cannot read the capability of MIG slice MIG-c from /proc/driver/nvidia/capabilities/gpu1/mig/gi9/access",
		"MIG-d": "[] NVML reports no instance IDs for MIG slice MIG-d",
	} {
		if got := fmt.Sprint(m.capabilityFiles(root, uuid)); got != want {
			t.Errorf("capabilityFiles(%s) = %s, want %s", uuid, got, want)
		}
	}
}
