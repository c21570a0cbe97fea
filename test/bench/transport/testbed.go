package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"llmos/test/bench/weights"
	"llmos/test/harness/rig/wires"
)

const maxHosts = 17 // one source and 16 receivers

// testbed holds the simulated hosts and the files that all benchmark cases share.
type testbed struct {
	options
	net *wires.Net
	dir string // tmpfs directory for all files
}

func newTestbed(o options) (*testbed, error) {
	dir, err := os.MkdirTemp("", "llmos-transport-")
	if err != nil {
		return nil, err
	}
	// The mount is in this process's private mount namespace, so the mount disappears when the
	// process exits.
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=0755"); err != nil {
		return nil, errors.Join(fmt.Errorf("keep the files in memory: %w", err), os.Remove(dir))
	}
	var hosts []wires.Host
	for i := range maxHosts {
		hosts = append(hosts, wires.Host{Name: hostName(i), IP: hostIP(i)})
	}
	n, err := wires.New(hosts)
	if err != nil {
		return nil, err
	}
	return &testbed{options: o, net: n, dir: dir}, nil
}

func (ts *testbed) close() {
	_ = syscall.Unmount(ts.dir, syscall.MNT_DETACH)
	_ = os.Remove(ts.dir)
}

func hostName(i int) string { return fmt.Sprintf("llt%d", i) }

func hostIP(i int) string { return fmt.Sprintf("10.77.0.%d", 10+i) }

// hostCommand returns a command that runs a program in the network namespace of host i.
func hostCommand(i int, name string, args ...string) *exec.Cmd {
	argv := append(wires.CommandPrefix(hostName(i)), name)
	argv = append(argv, args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// setRateLimits limits the send rate of each of the first n hosts, in Mbit/s. Zero means unlimited.
func (ts *testbed) setRateLimits(n, mbit int) error {
	for i := range n {
		if err := ts.net.SetRate(hostName(i), mbit); err != nil {
			return err
		}
	}
	return nil
}

func (ts *testbed) path(elem ...string) string {
	return filepath.Join(append([]string{ts.dir}, elem...)...)
}

// contentFile returns the path of a test file of the given kind and size, creating the file on
// first use.
func (ts *testbed) contentFile(kind string, size int) (string, error) {
	path := ts.path(fmt.Sprintf("%s-%d", kind, size>>20))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	const seed = 2
	var data []byte
	switch kind {
	case "bf16":
		data = weights.BF16(size, seed)
	case "fp32":
		data = weights.FP32(size, seed)
	case "noise":
		data = make([]byte, size)
		r := rand.New(rand.NewPCG(1, seed))
		for i := 0; i < size; i += 8 {
			binary.LittleEndian.PutUint64(data[i:], r.Uint64())
		}
	default:
		return "", fmt.Errorf("no content of kind %q", kind)
	}
	return path, os.WriteFile(path, data, 0o644)
}
