package container

import (
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"llmos/test/harness/wait"
)

// TestPauseBinaryKeepsRunningAndReapsChildren checks that the pause binary runs without any
// dependencies, does not exit, and leaves no zombie processes.
func TestPauseBinaryKeepsRunningAndReapsChildren(t *testing.T) {
	code := pauseBinary()
	if code == nil {
		t.Skip("no program is known for this machine")
	}
	path := filepath.Join(t.TempDir(), "pause")
	if err := os.WriteFile(path, code, 0o755); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/bin/sh", "-c", `sh -c "exit 3" & exec `+path) // After exec, the pause binary inherits the child.
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	path = filepath.Join("/proc", strconv.Itoa(cmd.Process.Pid), "status")
	wait.For(t, "the pause binary to ignore SIGCHLD", func() bool {
		status, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		_, mask, _ := strings.Cut(string(status), "SigIgn:\t")
		ignored, err := strconv.ParseUint(mask[:min(len(mask), 16)], 16, 64)
		if err != nil || strings.Contains(string(status), "State:\tZ") {
			t.Fatalf("the pause binary exited, want it to keep running; status: %s", status)
		}
		// Other ignored signals may be inherited from the test runner.
		return ignored>>(uint(unix.SIGCHLD)-1)&1 == 1
	})
}

func TestPauseBinaryIsValidELFForEachArch(t *testing.T) {
	for arch := range pauseMachineCode {
		f, err := elf.NewFile(strings.NewReader(string(buildPauseBinary(arch))))
		if err != nil {
			t.Errorf("parsing the %s pause binary as ELF failed: %v", arch, err)
			continue
		}
		if part := f.Progs[0]; f.Machine != pauseMachineCode[arch].machine || f.Entry != part.Vaddr+64+56 || part.Filesz != uint64(len(buildPauseBinary(arch))) {
			t.Errorf("the %s pause binary has the headers %+v and %+v, want a matching machine, entry point and file size",
				arch, f.FileHeader, part.ProgHeader)
		}
	}
	if buildPauseBinary("wasm") != nil {
		t.Error("buildPauseBinary(wasm) returned a program, want nil for an unknown architecture")
	}
}
