package slurmnode

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"llmos/proto/slurm"
)

// umaskMu serializes the use of the umask, which belongs to the whole process.
var umaskMu sync.Mutex

// withUmask calls do, which creates files and processes, with the given umask.
func withUmask(mask int, do func()) {
	umaskMu.Lock()
	defer umaskMu.Unlock()
	defer syscall.Umask(syscall.Umask(mask))
	do()
}

// Umask returns the umask of this process.
func Umask() int {
	umaskMu.Lock()
	defer umaskMu.Unlock()
	mask := syscall.Umask(0o077)
	syscall.Umask(mask)
	return mask
}

// findProgram looks up a command in the PATH of env, and then in the working directory, as srun does.
func findProgram(name, dir string, env slurm.Env) string {
	if strings.Contains(name, "/") {
		return name
	}
	for _, entry := range append(filepath.SplitList(env["PATH"]), dir) {
		path := resolvePath(dir, filepath.Join(entry, name))
		if isExecutable(path) {
			return path
		}
	}
	return name
}

func isExecutable(path string) bool {
	return unix.Access(path, unix.X_OK) == nil && !isDir(path)
}

func resolvePath(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// waitForExit waits for a process to exit, but does not reap it. Its ID therefore stays valid as the
// ID of its process group.
func waitForExit(pid int) exit {
	var info unix.Siginfo
	for unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
	}
	const (
		exited       = 1  // CLD_EXITED
		statusOffset = 24 // of si_status in siginfo_t, on 64-bit systems
	)
	status := int(*(*int32)(unsafe.Add(unsafe.Pointer(&info), statusOffset)))
	if info.Code == exited {
		return exit{Code: status}
	}
	return exit{Signal: status}
}

// createOutput opens an output file, and creates its directory if necessary. Writes always append, so
// several processes can share the file.
func createOutput(path string, keep bool) (*os.File, error) {
	flags := os.O_WRONLY | os.O_CREATE | os.O_APPEND
	if !keep {
		flags |= os.O_TRUNC
	}
	f, err := os.OpenFile(path, flags, 0o666)
	if errors.Is(err, fs.ErrNotExist) && os.MkdirAll(filepath.Dir(path), 0o777) == nil {
		f, err = os.OpenFile(path, flags, 0o666)
	}
	return f, err
}

// maxDrainBytes is the largest capacity of a pipe.
const maxDrainBytes = 1 << 20

// outputPipe reads the output of processes. After drain, it returns what the pipe still holds and then
// io.EOF, even if a process that has left its group keeps the pipe open.
type outputPipe struct {
	file    *os.File
	drained int
}

func (p *outputPipe) drain() { _ = p.file.SetReadDeadline(time.Unix(1, 0)) }

func (p *outputPipe) Read(b []byte) (int, error) {
	n, err := p.file.Read(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	if raw, err := p.file.SyscallConn(); err == nil && p.drained < maxDrainBytes {
		_ = raw.Control(func(fd uintptr) { n, _ = unix.Read(int(fd), b) })
	}
	if p.drained += n; n <= 0 {
		return 0, io.EOF
	}
	return n, nil
}
