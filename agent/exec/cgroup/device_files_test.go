package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// createFakeDeviceFiles returns a root directory whose /dev has the given device files.
func createFakeDeviceFiles(t *testing.T, names string) (root string) {
	t.Helper()
	root = t.TempDir()
	for name := range strings.FieldsSeq(names) {
		path := filepath.Join(root, "dev", name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Symlink("/dev/null", path)); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestDeviceFilesDependOnGrantedAndAllowedDevices(t *testing.T) {
	const (
		network = "cxi0 cxi1 infiniband/uverbs0 knem "
		control = "dxg gdrdrv kfd nvidia-caps-imex-channels/channel0 nvidia-fs0 nvidia-fs1 nvidia-uvm nvidiactl "
	)
	root := createFakeDeviceFiles(t, network+control+"cxi_sbl fuse nvidia0 nvidia1 nvidia-caps/nvidia-cap2 nvidia-caps/nvidia-cap12 nvidia-caps/nvidia-cap21")
	for _, c := range []struct{ name, granted, allowed, want string }{
		{"no GPU", "", "", network},
		{"allowed devices", "", "/dev/fu* /dev/missing /dev/infiniband /dev/knem /dev/[", network + "fuse"},
		{"whole GPU", "/dev/nvidia1", "", network + control + "nvidia1"},
		{"MIG slice", "/dev/nvidia0 /dev/nvidia-caps/nvidia-cap12", "", network + control + "nvidia0 nvidia-caps/nvidia-cap12"},
	} {
		got := deviceFilesUnder(root, strings.Fields(c.granted), strings.Fields(c.allowed))
		for i := range got {
			got[i] = strings.TrimPrefix(got[i], root+"/dev/")
		}
		if want := slices.Sorted(strings.FieldsSeq(c.want)); !slices.Equal(got, want) {
			t.Errorf("%s: the task gets the device files %v, want %v", c.name, got, want)
		}
	}
}
