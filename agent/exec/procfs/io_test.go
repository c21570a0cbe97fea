package procfs

import (
	"bufio"
	"os"
	"os/exec"
	"syscall"
	"testing"
)

func TestGroupBytesWrittenIncludesRunningChildren(t *testing.T) {
	if _, err := os.Stat("/proc/self/io"); err != nil {
		t.Skip("the kernel has no I/O counters")
	}
	cmd := exec.Command("sh", "-c", "(head -c 100000 /dev/zero >/dev/null; echo done; sleep 1000) & wait")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); _ = cmd.Wait() }()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if got, ok := GroupBytesWritten(cmd.Process.Pid); !ok || got/1000 != 100 {
		t.Errorf("GroupBytesWritten() = %d, %t; want about 100000", got, ok)
	}
}
