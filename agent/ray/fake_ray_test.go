package ray

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestMain lets the test binary run as TaskCommand, and as a fake ray under that name.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) > 1 && os.Args[1] == TaskCommand:
		os.Exit(Main(os.Args[2:]))
	case filepath.Base(os.Args[0]) == "ray":
		if err := runFakeRay(os.Args[1], os.Args[2:]); err != nil {
			fmt.Println(err)
			os.Exit(3)
		}
	default:
		os.Exit(m.Run())
	}
}

// runFakeRay imitates `ray start`. It leaves a daemon that holds the node's ports, and writes the
// daemon's PID to the file pid in Ray's directory.
func runFakeRay(subcommand string, args []string) error {
	if subcommand == "daemon" {
		_, err := os.Stdin.Read(make([]byte, 1)) // never returns
		return err
	}
	if text := os.Getenv("FAKE_RAY_ERROR"); text != "" {
		return fmt.Errorf("%s", text)
	}
	daemon := exec.Command(os.Args[0], "daemon")
	// The daemon holds the write end itself, so only a signal ends the daemon.
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	daemon.Stdin, daemon.ExtraFiles = read, []*os.File{write}
	var dir string
	for _, arg := range args {
		switch name, value, _ := strings.Cut(arg, "="); name {
		case "--temp-dir":
			dir = value
		case "--address":
			if _, err := net.Dial("tcp", value); err != nil {
				return err
			}
		case "--port", "--node-manager-port":
			listener, err := net.Listen("tcp", "127.0.0.1:"+value)
			if err != nil {
				return err
			}
			file, err := listener.(*net.TCPListener).File()
			if err != nil {
				return err
			}
			daemon.ExtraFiles = append(daemon.ExtraFiles, file)
		}
	}
	if err := daemon.Start(); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "pid"), fmt.Append(nil, daemon.Process.Pid), 0o600)
}
