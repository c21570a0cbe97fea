package images

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"llmos/test/harness/imagetest"
	"llmos/test/harness/rig"
)

var cdiHook = flag.String("cdi-hook", "", "absolute path of nvidia-cdi-hook")

// cdiSpec has each hook that nvidia-ctk generates by default. Harmless devices stand for NVIDIA's.
const cdiSpec = `cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
- name: GPU-first
  containerEdits:
    deviceNodes: [{path: /dev/nvidia0, hostPath: /dev/zero}]
    hooks:
    - {hookName: createRuntime, path: HOOK, args: [nvidia-cdi-hook, apply-cuda-memory-limits, --driver-root, /, --gpu-id, GPU-first]}
- name: GPU-other
  containerEdits:
    deviceNodes: [{path: /dev/nvidia1, hostPath: /dev/zero}]
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void, NVIDIA_CTK_LIBCUDA_DIR=/opt/driver]
  deviceNodes: [{path: /dev/nvidiactl, hostPath: /dev/null}]
  mounts:
  - {hostPath: LIBRARY, containerPath: /opt/driver/libcuda.so.999.1, options: [ro, nosuid, nodev, rbind, rprivate]}
  hooks:
  - hookName: createContainer
    path: HOOK
    args: [nvidia-cdi-hook, create-symlinks, --link, "libcuda.so.1::/opt/driver/libcuda.so"]
    env: [NVIDIA_CTK_DEBUG=false]
  - {hookName: createContainer, path: HOOK, args: [nvidia-cdi-hook, enable-cuda-compat, --host-driver-version=999.1]}
  - {hookName: createContainer, path: HOOK, args: [nvidia-cdi-hook, update-ldcache, --folder, /opt/driver]}
  - {hookName: createContainer, path: HOOK, args: [nvidia-cdi-hook, disable-device-node-modification]}
  - {hookName: createContainer, path: HOOK, args: [nvidia-cdi-hook, update-application-profile]}
`

func TestNVIDIAHookPreparesImage(t *testing.T) {
	if *cdiHook == "" {
		t.Skip("make e2e-images installs nvidia-cdi-hook and runs this test")
	}
	skipUnlessIsolated(t)
	base, err := rig.BaseLayer()
	if err != nil {
		t.Skip(err)
	}
	library := compile(t, "int version(void) { return 999; }", "-shared", "-fPIC", "-Wl,-soname,libcuda.so.1")
	program := compile(t, "#include <stdio.h>\nint version(void);\nint main(void) { printf(\"driver %d\\n\", version()); }", library)
	spec := strings.NewReplacer("HOOK", *cdiHook, "LIBRARY", library).Replace(cdiSpec)
	writePrivately(t, "/var/run", "cdi/nvidia.yaml", spec)
	writePrivately(t, "/proc/driver", "nvidia/params", "ModifyDeviceFiles: 1\n") // the driver's default
	devices := filepath.Join(t.TempDir(), "devices.yaml")
	must(t, os.WriteFile(devices, []byte("devices: [{model: H100-80GB, id: GPU-first}]\n"), 0o644))
	c, registry := startCluster(t, devices)

	data, err := os.ReadFile(program)
	must(t, err)
	entry := imagetest.File("bin/cuda-version", string(data))
	entry.Mode = 0o755
	// The image's variable would make the memory hook fail, because the host has no driver.
	config := v1.Config{User: "app", Env: []string{"NVIDIA_VISIBLE_DEVICES=all", "NVIDIA_GPU_MEMORY_LIMIT=1"}}
	image := registry.Publish("cuda:1", v1.ConfigFile{Config: config}, base, imagetest.Layer(t, entry))
	check := func(script, want string, flags ...string) {
		t.Helper()
		args := append([]string{"run", "--follow", "--image", image}, flags...)
		if got := c.MustRun(append(args, "--", "sh", "-c", "("+script+") 2>&1; true")...); !strings.Contains(got, want) {
			t.Errorf("%s printed\n%s\nwant %q", script, got, want)
		}
	}
	check("cuda-version", "driver 999", "--gpus", "1")
	check("busybox readlink /opt/driver/libcuda.so", "libcuda.so.1\n", "--gpus", "1")
	check("echo $NVIDIA_VISIBLE_DEVICES $NVIDIA_CTK_LIBCUDA_DIR", "void /opt/driver\n", "--gpus", "1")
	check("echo found /dev/nvidia* $(head -c 3 /dev/nvidia0 | busybox wc -c)", "found /dev/nvidia0 /dev/nvidiactl 3\n", "--gpus", "1")
	check("echo > /opt/driver/libcuda.so.999.1", "Read-only file system", "--gpus", "1", "--user", "root")
	// The hooks have not changed the node's copy of the image.
	check("echo /opt/* /dev/nvidia* /etc/ld.so*", "/opt/* /dev/nvidia* /etc/ld.so*\n")
}

// writePrivately covers dir with a new file system in the test's mount namespace, and creates a file there.
func writePrivately(t *testing.T, dir, name, content string) {
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	file := filepath.Join(dir, name)
	must(t, os.MkdirAll(filepath.Dir(file), 0o755))
	must(t, os.WriteFile(file, []byte(content), 0o644))
}

// compile returns the path of the result.
func compile(t *testing.T, source string, args ...string) string {
	result := filepath.Join(t.TempDir(), "result")
	gcc := exec.Command("gcc", append([]string{"-o", result, "-x", "c", "-", "-x", "none"}, args...)...)
	gcc.Stdin = strings.NewReader(source)
	if out, err := gcc.CombinedOutput(); err != nil {
		t.Fatalf("gcc failed: %v\n%s", err, out)
	}
	return result
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
