// Package packages installs the output of `make packages` into minimal root file systems without Go
// or git, and runs jobs there. `make e2e-packages` runs the tests, which need root and access to
// Debian's packages.
package packages

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/rig/oldkernel"
)

// TestMain lets the test binary act as a wrapper that blocks newer system calls, to simulate an old
// kernel.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == oldkernel.Subcommand {
		os.Exit(oldkernel.Main(os.Args[2:]))
	}
	os.Exit(m.Run())
}

// findPackage returns the path of the newest built package that matches pattern.
func findPackage(t *testing.T, pattern string) (packagePath string) {
	t.Helper()
	dir := os.Getenv("LLMOS_TEST_PACKAGES")
	if dir == "" {
		t.Skip("make e2e-packages builds the packages and runs this test")
	}
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s holds %d packages like %s, want 1 (%v)", dir, len(found), pattern, err)
	}
	return found[0]
}

// mustRunCommand runs a command and returns its output.
func mustRunCommand(t *testing.T, name string, args ...string) (output string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s failed with %v, want success; output:\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// unpackRootFS unpacks Debian packages and their dependencies into an empty directory, and
// registers them in that directory's dpkg database.
func unpackRootFS(t *testing.T, names ...string) (rootDir string) {
	t.Helper()
	root, debs := t.TempDir(), t.TempDir()
	for _, dir := range []string{"etc", "root", "tmp", "proc", "sys", "dev", "var/lib/dpkg/info", "var/lib/dpkg/updates"} {
		if err := os.MkdirAll(filepath.Join(root, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	download := append([]string{"-qq", "-y", "-o", "Dir::State::status=/dev/null", "-o", "Dir::Cache::archives=" + debs, "-o", "Acquire::Retries=5",
		"--no-install-recommends", "--download-only", "install"}, names...)
	if exec.Command("apt-get", download...).Run() != nil {
		mustRunCommand(t, "apt-get", "update", "-qq")
		mustRunCommand(t, "apt-get", download...)
	}
	found, _ := filepath.Glob(filepath.Join(debs, "*.deb"))
	var status bytes.Buffer
	for _, deb := range found {
		mustRunCommand(t, "dpkg-deb", "-x", deb, root)
		status.WriteString("Status: install ok installed\n" + mustRunCommand(t, "dpkg-deb", "-f", deb) + "\n")
	}
	if err := os.WriteFile(filepath.Join(root, "var/lib/dpkg/status"), status.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(root, "etc/passwd"), []byte("root:x:0:0:root:/root:/bin/sh\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	return root
}

// scriptTimeout is the timeout for a script, in seconds.
const scriptTimeout = "400"

// runScriptInNamespaces runs a script from testdata in new PID, mount and network namespaces, so
// that it is isolated and leaves nothing behind. System calls newer than kernel are blocked.
func runScriptInNamespaces(t *testing.T, kernel, script string, args ...string) {
	t.Helper()
	command := []string{oldkernel.Subcommand, kernel, "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "timeout", scriptTimeout,
		"sh", "-eu", filepath.Join("testdata", script)}
	out := mustRunCommand(t, os.Args[0], append(command, args...)...)
	if !strings.HasSuffix(out, "all done\n") {
		t.Errorf("the output of %s does not end with \"all done\", want the script to run to completion:\n%s", script, out)
	}
	t.Logf("%s", out)
}

// TestDebPackageUpgradeKeepsJobRunning installs the .deb over an earlier version while a job runs,
// and starts the server and agent as the systemd units do. Unknown system calls are blocked, as in
// an old container runtime.
func TestDebPackageUpgradeKeepsJobRunning(t *testing.T) {
	deb := findPackage(t, "llmos_*_amd64.deb")
	root, parts := unpackRootFS(t, "dash"), t.TempDir()
	mustRunCommand(t, "dpkg-deb", "-R", deb, parts)
	control := filepath.Join(parts, "DEBIAN/control")
	text, err := os.ReadFile(control)
	if err != nil {
		t.Fatal(err)
	}
	version := strings.TrimSpace(mustRunCommand(t, "dpkg-deb", "-f", deb, "Version"))
	older := bytes.Replace(text, []byte("Version: "+version), []byte("Version: 0.1.1+g0123456"), 1)
	if err := os.WriteFile(control, older, 0o644); err != nil {
		t.Fatal(err)
	}
	before := filepath.Join(t.TempDir(), "before.deb")
	mustRunCommand(t, "dpkg-deb", "-Znone", "-b", parts, before)
	runScriptInNamespaces(t, "old-runtime", "deb.sh", root, before, deb)
}

// TestWheelInstallsAndRunsJobOnOldKernel installs the wheel with a minimal Python, and runs the
// example job charlm with only the system calls of Linux 3.10.
func TestWheelInstallsAndRunsJobOnOldKernel(t *testing.T) {
	wheel := findPackage(t, "llmos-*x86_64.whl")
	root := unpackRootFS(t, "dash", "python3-minimal", "libpython3-stdlib", "python3-pip-whl")
	mustRunCommand(t, "cp", wheel, filepath.Join(root, "tmp"))
	runScriptInNamespaces(t, "linux-3.10", "wheel.sh", root, filepath.Base(wheel))
}
