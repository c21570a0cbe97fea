package chunk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// These environment variables make the test binary fetch or add content as a child process.
const (
	childActionEnv = "LLMOS_TEST_DOES" // a key of the map childActions
	childSourceEnv = "LLMOS_TEST_FROM"
	childStoreEnv  = "LLMOS_TEST_TO"
)

// childActions maps the name of each child process action to its function. An action copies content
// from the path from into the store at to.
var childActions = map[string]func(from, to string) error{"fetch": copySoleContentByChunks, "add": addDirectoryToStore}

func TestMain(m *testing.M) {
	if fn := childActions[os.Getenv(childActionEnv)]; fn != nil {
		if err := fn(os.Getenv(childSourceEnv), os.Getenv(childStoreEnv)); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// copySoleContentByChunks copies the only content of one store to another, chunk by chunk.
func copySoleContentByChunks(from, to string) error {
	src, err := OpenStore(from, Limits{})
	if err != nil {
		return err
	}
	dst, err := OpenStore(to, Limits{})
	if err != nil {
		return err
	}
	for d := range src.objects {
		a, err := src.Open(d)
		if err != nil {
			return err
		}
		b, err := dst.OpenForWrite(context.Background(), a.Manifest())
		if err != nil {
			return err
		}
		for _, i := range rand.Perm(a.Manifest().NumChunks()) {
			if b.HasChunk(i) {
				continue
			}
			raw, err := a.ReadChunk(i, nil)
			if err == nil {
				err = b.WriteChunk(i, raw)
			}
			if err != nil {
				return err
			}
			if i%5 == 0 {
				err = b.syncProgress(true) // Progress is otherwise synced only every 256 MiB.
			}
			if err != nil {
				return err
			}
		}
		if err := b.Close(); err != nil {
			return err
		}
	}
	return nil
}

// addDirectoryToStore adds the entry "s" of a directory to a store.
func addDirectoryToStore(from, to string) error {
	dst, err := OpenStore(to, Limits{})
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(from)
	if err != nil {
		return err
	}
	_, err = addPath(context.Background(), dst, root, "s")
	return err
}

// writeCalls are the system calls that killAtWrite counts as writes.
var writeCalls = []uint64{unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_FTRUNCATE, unix.SYS_FALLOCATE,
	unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNCFS, unix.SYS_MKDIRAT, unix.SYS_LINKAT,
	unix.SYS_UNLINKAT, unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2}

// killAtWrite runs the given action in a traced child process and kills the child when it starts
// its nth write. It reports whether the child finished first. Counting writes makes the crash point
// independent of the machine's speed.
func killAtWrite(t *testing.T, action, from, to string, n int) (finished bool) {
	t.Helper()
	runtime.LockOSThread() // ptrace requests must come from the thread that started the child
	defer runtime.UnlockOSThread()
	child, err := os.StartProcess(os.Args[0], os.Args[:1], &os.ProcAttr{
		Env:   append(os.Environ(), childActionEnv+"="+action, childSourceEnv+"="+from, childStoreEnv+"="+to),
		Files: []*os.File{nil, os.Stdout, os.Stderr},
		Sys:   &syscall.SysProcAttr{Ptrace: true, Setpgid: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer child.Release()
	const syscallStop = unix.SIGTRAP | 0x80
	for first := true; ; first = false {
		var status unix.WaitStatus
		thread, err := unix.Wait4(-child.Pid, &status, unix.WALL, nil)
		if err == nil && first {
			err = unix.PtraceSetOptions(thread, unix.PTRACE_O_TRACECLONE|unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_EXITKILL)
		}
		if err != nil {
			t.Fatal(err)
		}
		if !status.Stopped() {
			if thread != child.Pid {
				continue
			}
			if n > 0 && status.ExitStatus() != 0 {
				t.Fatalf("the %s child process ended with wait status %#x, want exit code 0", action, status)
			}
			return status.ExitStatus() == 0
		}
		signal := status.StopSignal()
		if signal == syscallStop && entersWrite(thread) {
			if n--; n == 0 {
				_ = child.Kill()
			}
		}
		if signal == syscallStop || signal == unix.SIGTRAP || signal == unix.SIGSTOP {
			signal = 0 // Tracing caused this stop, so no signal is delivered.
		}
		_ = unix.PtraceSyscall(thread, int(signal)) // The call fails if the thread was killed.
	}
}

// entersWrite reports whether a stopped thread is entering one of writeCalls.
func entersWrite(thread int) bool {
	var info struct { // the start of struct ptrace_syscall_info
		op   uint8
		_    [23]byte
		call uint64
	}
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(thread),
		unsafe.Sizeof(info), uintptr(unsafe.Pointer(&info)), 0, 0)
	return errno == 0 && info.op == unix.PTRACE_SYSCALL_INFO_ENTRY && slices.Contains(writeCalls, info.call)
}

// checkChunksAreIntactAfterCrash opens a store after a crash, and checks that every chunk that the store
// claims to have is correct. It returns the number of those chunks.
func checkChunksAreIntactAfterCrash(t *testing.T, dir string, m *Manifest) (have int) {
	t.Helper()
	s := newStore(t, dir)
	c, err := s.Open(m.Digest())
	if err != nil {
		return 0
	}
	defer c.Close()
	for i := range m.NumChunks() {
		if !c.HasChunk(i) {
			continue
		}
		if _, err := c.ReadChunk(i, nil); err != nil {
			t.Fatalf("ReadChunk(%d) after a crash returned %v, want every chunk that HasChunk() reports to be readable", i, err)
		}
		have++
	}
	if s.Has(m.Digest()) && have != m.NumChunks() {
		t.Fatalf("Has() = true after a crash with %d of %d chunks, want false", have, m.NumChunks())
	}
	return have
}

// crashTestFiles returns a mix of large and small files that have 24 chunks in total.
func crashTestFiles() map[string][]byte {
	files := map[string][]byte{"long": randomBytes(1, 8<<20), "longer": randomBytes(2, 9<<20)}
	for i := range 7 {
		files[fmt.Sprintf("short/%d", i)] = randomBytes(uint64(10+i), 100)
	}
	return files
}

// writeNumberToKillAt returns the write at which a round is killed. It grows with the round, so some round
// always finishes.
func writeNumberToKillAt(round int) int { return 1 + 3*round + rand.IntN(3) }

// TestFetchResumesAfterProcessIsKilled kills a fetching process repeatedly, a little later each
// time. Each process resumes from the store that the previous one left.
func TestFetchResumesAfterProcessIsKilled(t *testing.T) {
	sourceStore, destStore := t.TempDir(), t.TempDir()
	m := addFiles(t, newStore(t, sourceStore), "s", crashTestFiles())
	for round, have := 0, 0; ; round++ {
		ended := killAtWrite(t, "fetch", sourceStore, destStore, writeNumberToKillAt(round))
		now := checkChunksAreIntactAfterCrash(t, destStore, m)
		if ended && now != m.NumChunks() {
			t.Fatalf("the fetch finished with %d chunks, want all %d", now, m.NumChunks())
		}
		if ended {
			return
		}
		if round > 100 {
			t.Fatalf("the fetch is unfinished after %d rounds (%d chunks, then %d), want it finished within 100", round, have, now)
		}
		have = now
	}
}

// ext4Shutdown is the ioctl that shuts down an ext4 file system. With the flag withoutFlush,
// unsynced data is lost, as in a power failure.
const ext4Shutdown, withoutFlush = 0x8004587d, 2

// privateMountsEnv is the environment variable that is set when the test runs in its own mount
// namespace.
const privateMountsEnv = "LLMOS_TEST_OWN_MOUNTS"

// TestStoreStaysConsistentAfterPowerLoss discards all unsynced data by shutting down a scratch file
// system. The test runs in a private mount namespace, because a container that another test starts
// could otherwise inherit the mount and keep the old file system alive.
func TestStoreStaysConsistentAfterPowerLoss(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	if os.Getenv(privateMountsEnv) != "" {
		runPowerLossTest(t)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), privateMountsEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	out, err := cmd.CombinedOutput()
	switch {
	case errors.Is(err, os.ErrPermission), bytes.Contains(out, []byte("--- SKIP")):
		t.Skipf("cannot run in a private mount namespace: %v %s", err, out)
	case err != nil:
		t.Fatalf("the test failed in its private mount namespace: %v\n%s", err, out)
	}
}

func runPowerLossTest(t *testing.T) {
	image, dir := filepath.Join(t.TempDir(), "disk"), t.TempDir()
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 128<<20)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mkfs.ext4", "-q", "-F", image).CombinedOutput(); err != nil {
		t.Skipf("cannot create an ext4 file system: %v %s", err, out)
	}
	mount := func() error { return exec.Command("mount", "-o", "loop", image, dir).Run() }
	if err := mount(); err != nil {
		t.Skipf("cannot mount an ext4 file system: %v", err)
	}
	t.Cleanup(func() { _ = exec.Command("umount", dir).Run() })
	cut := func() {
		t.Helper()
		f, err := os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		err = unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, withoutFlush)
		f.Close()
		if err != nil {
			t.Skipf("the file system cannot be shut down: %v", err)
		}
		if out, err := exec.Command("umount", dir).CombinedOutput(); err != nil {
			t.Fatalf("umount failed: %v: %s", err, out)
		}
		if err := mount(); err != nil {
			t.Fatal(err)
		}
	}
	sourceStore, staged := t.TempDir(), filepath.Join(t.TempDir(), "staged")
	store := newStore(t, sourceStore)
	m := addFiles(t, store, "s", crashTestFiles())
	if _, err := stageContent(t.Context(), store, m.Digest(), staged, ReadWrite); err != nil {
		t.Fatal(err)
	}
	for action, from := range map[string]string{"fetch": sourceStore, "add": staged} {
		destStore := filepath.Join(dir, action)
		for round, ended := 0, false; !ended; round++ {
			ended = killAtWrite(t, action, from, destStore, writeNumberToKillAt(round))
			if ended && round == 0 {
				t.Fatalf("%s finished before the first power cut, want it interrupted", action)
			}
			cut()
			have := checkChunksAreIntactAfterCrash(t, destStore, m)
			if ended && have != m.NumChunks() || action == "add" && have != 0 && have != m.NumChunks() {
				t.Fatalf("%s, round %d: finished = %v with %d of %d chunks stored, want all chunks once finished, and all or none for add", action, round, ended, have, m.NumChunks())
			}
			if round > 100 {
				t.Fatalf("%s is unfinished after 100 power cuts, want it finished", action)
			}
		}
	}
}
