package main

import (
	"bufio"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec/cgroup"
)

// journal is a shared directory in which tasks record their own activity. Each task appends entries
// to one file, with a single write per entry. A running task also holds a file lock for each of its
// devices.
type journal struct{ dir string }

func newJournal(shared string) (*journal, error) {
	dir := filepath.Join(shared, "evidence")
	return &journal{dir: dir}, os.MkdirAll(filepath.Join(dir, "devices"), 0o777)
}

// journalEntry is an event that one rank of a job attempt recorded.
type journalEntry struct {
	kind  string // start, end or conflict; training jobs also write resumed, kept and wrong
	job   string
	epoch string
	rank  string
	extra string
}

func (e journalEntry) attempt() string { return e.job + " epoch " + e.epoch + " rank " + e.rank }

func (j *journal) entries() ([]journalEntry, error) {
	f, err := os.Open(filepath.Join(j.dir, "diary"))
	if os.IsNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var out []journalEntry
	scanner := bufio.NewScanner(f)
	for scanner.Scan() {
		fields := strings.SplitN(scanner.Text(), " ", 5)
		if len(fields) != 5 {
			return nil, fmt.Errorf("the task journal has the incomplete line %q, want 5 fields", scanner.Text())
		}
		out = append(out, journalEntry{fields[0], fields[1], fields[2], fields[3], fields[4]})
	}
	return out, scanner.Err()
}

// write appends an entry for this task. It exits the process on failure.
func (j journal) write(what, extra string) {
	text := fmt.Sprintf("%s %s %s %s %s\n", what, os.Getenv("LLMOS_JOB_ID"), os.Getenv("LLMOS_EPOCH"), os.Getenv("RANK"), extra)
	f, err := os.OpenFile(filepath.Join(j.dir, "diary"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
	if err != nil {
		fmt.Fprintln(os.Stderr, "diary:", err)
		os.Exit(90)
	}
	defer f.Close()
	if _, err := f.WriteString(text); err != nil {
		fmt.Fprintln(os.Stderr, "diary:", err)
		os.Exit(91)
	}
}

func (j journal) writeStart() {
	j.write("start", fmt.Sprintf("devices=%s groups=%s", os.Getenv("LLMOS_DEVICES"), taskCgroups()))
}

// lockDevices locks the file of each of this task's devices. The kernel releases the locks when the
// process exits for any reason. If another process holds a lock, lockDevices records a conflict. It
// returns 0 on success and otherwise the exit code to use.
func (j journal) lockDevices() int {
	for id := range strings.SplitSeq(os.Getenv("LLMOS_DEVICES"), ",") {
		if id == "" {
			continue
		}
		fd, err := syscall.Open(filepath.Join(j.dir, "devices", id), syscall.O_CREAT|syscall.O_RDWR|syscall.O_CLOEXEC, 0o666)
		if err != nil {
			fmt.Fprintln(os.Stderr, "device file:", err)
			return 92
		}
		if err := syscall.Flock(fd, syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
			j.write("conflict", "device="+id)
			return 93
		}
	}
	return 0
}

// taskMain implements every chaos task except training ranks. It locks the task's devices, sleeps,
// and records the end of the task. Usage:
//
//	chaos task DIR MILLISECONDS EXITCODE [memory|disk BYTES]
func taskMain(args []string) int {
	e, millis, code := journal{args[0]}, args[1], args[2]
	e.writeStart()
	if failed := e.lockDevices(); failed != 0 {
		return failed
	}
	ms, err := strconv.Atoi(millis)
	if err != nil {
		return 94
	}
	if len(args) == 5 {
		taken, err := consumeResource(args[3], args[4])
		if err != nil {
			fmt.Fprintln(os.Stderr, "take:", err)
			return 96
		}
		defer runtime.KeepAlive(taken)
	}
	time.Sleep(time.Duration(ms) * time.Millisecond) // simulate work
	e.write("end", "ok")
	exit, err := strconv.Atoi(code)
	if err != nil {
		return 95
	}
	return exit
}

// consumeResource allocates and touches memory, or fills the task's disk.
func consumeResource(what, amount string) (memory []byte, err error) {
	bytes, err := strconv.Atoi(amount)
	if err != nil {
		return nil, err
	}
	if what == "disk" {
		return nil, fillDiskWith(filepath.Join(os.TempDir(), "taken"))
	}
	memory = make([]byte, bytes)
	for i := 0; i < len(memory); i += os.Getpagesize() {
		memory[i] = 1
	}
	return memory, nil
}

// taskCgroups returns the controllers of the llmos task cgroups that contain this process. The
// cgroup v2 hierarchy is called "unified".
func taskCgroups() string {
	b, _ := os.ReadFile("/proc/self/cgroup") // the checker reports an empty result
	var controllers []string
	for line := range strings.Lines(string(b)) {
		if fields := strings.SplitN(line, ":", 3); len(fields) == 3 && strings.Contains(fields[2], "/"+cgroup.RootName+"/") {
			controllers = append(controllers, cmp.Or(fields[1], "unified"))
		}
	}
	return strings.Join(controllers, "+")
}
