// Package apptainer is a fake Apptainer for tests, because few machines have Apptainer installed.
//
// Like Apptainer, the fake parses the same options, creates user and mount namespaces, applies the
// requested mounts, and uses the image as a read-only root. It passes environment variables by the
// same rules, forwards signals and waits for the program.
//
// Unlike Apptainer, the fake uses tar archives with a SIF header as images, uses its install
// directory as the registry, and does not mount GPU libraries.
package apptainer

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// starter is the name of the process that supervises a container, in both Apptainer and the fake.
const starter = "starter"

// childEnv is the environment variable that passes the invocation to the child process inside the
// namespaces.
const childEnv = "STAND_IN_FOR_APPTAINER"

// Invoked reports whether this test binary was started as the fake Apptainer.
func Invoked() bool { return filepath.Base(os.Args[0]) == starter }

// Install installs the fake in dir and returns the path of the apptainer executable.
func Install(dir string) (program string, err error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	behind := filepath.Join(dir, starter)
	if err = os.Link(self, behind); err != nil {
		data, rerr := os.ReadFile(self)
		if rerr != nil {
			return "", rerr
		}
		err = os.WriteFile(behind, data, 0o755)
	}
	if err != nil {
		return "", err
	}
	program = filepath.Join(dir, "apptainer")
	return program, os.WriteFile(program, []byte("#!/bin/sh\nexec "+behind+" \"$@\"\n"), 0o755)
}

// invocation is a parsed Apptainer command line.
type invocation struct {
	Action, Pwd, Home, Image string
	Without                  string // value of --no-mount
	Mounts                   []mount
	Command, Env             []string
	Root                     string // directory of the unpacked image
}

type mount struct {
	Source, Target string
	ReadOnly       bool
}

// Main runs the fake and returns its exit code.
func Main() int {
	if text := os.Getenv(childEnv); text != "" {
		fmt.Fprintln(os.Stderr, "FATAL:  ", runChild(text))
		return 255
	}
	if slices.Equal(os.Args[1:], []string{"--version"}) {
		fmt.Println("apptainer version 1.4.5")
		return 0
	}
	if slices.Contains(os.Args[1:], "pull") {
		if err := pullImage(os.Args[len(os.Args)-2], os.Args[len(os.Args)-1]); err != nil {
			fmt.Fprintln(os.Stderr, "FATAL:  ", err)
			return 255
		}
		return 0
	}
	code, err := run(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "FATAL:  ", err)
		return 255
	}
	return code
}

// run starts the child process in new namespaces, waits for it and returns its exit code.
func run(args []string) (int, error) {
	c, err := parseArgs(args)
	if err != nil {
		return 0, err
	}
	if c.Root, err = os.MkdirTemp("", "rootfs-"); err != nil {
		return 0, err
	}
	defer os.RemoveAll(c.Root)
	if err := unpackImage(c.Image, c.Root); err != nil {
		return 0, fmt.Errorf("could not open image %s: %w", c.Image, err)
	}
	if c.Env, err = c.environment(os.Environ()); err != nil {
		return 0, err
	}
	text, err := json.Marshal(c)
	if err != nil {
		return 0, err
	}
	signals := make(chan os.Signal, 16)
	signal.Notify(signals)
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{starter}
	cmd.Env = []string{childEnv + "=" + string(text)}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	uid, gid := os.Getuid(), os.Getgid()
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL,
		UidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}},
		AmbientCaps: []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_SYS_CHROOT}}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	go func() {
		for s := range signals {
			if s != unix.SIGCHLD && s != unix.SIGURG {
				_ = cmd.Process.Signal(s)
			}
		}
	}()
	_ = cmd.Wait()
	status := cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		_ = os.RemoveAll(c.Root)
		signal.Reset()
		_ = unix.Kill(os.Getpid(), status.Signal())
		return 128 + int(status.Signal()), nil
	}
	return status.ExitStatus(), nil
}

// parseArgs parses the arguments that agent/exec/container generates. It rejects unknown commands
// and flags, as Apptainer does.
func parseArgs(args []string) (c invocation, err error) {
	for len(args) > 0 && strings.HasPrefix(args[0], "--") {
		args = args[1:] // skip global flags such as --quiet
	}
	if len(args) == 0 || args[0] != "exec" && args[0] != "run" {
		return c, fmt.Errorf("unknown command %q for \"apptainer\"", args)
	}
	c.Action, args = args[0], args[1:]
	for len(args) > 0 && strings.HasPrefix(args[0], "-") {
		switch name := args[0]; name {
		case "--userns", "--no-eval", "--nv", "--rocm":
			args = args[1:]
			continue
		case "--pwd", "--home", "--no-mount", "--mount":
			if len(args) < 2 {
				return c, fmt.Errorf("flag needs an argument: %s", name)
			}
			switch value := args[1]; name {
			case "--pwd":
				c.Pwd = value
			case "--home":
				c.Home = value
			case "--no-mount":
				c.Without = value
			case "--mount":
				m, err := parseMount(value)
				if err != nil {
					return c, err
				}
				c.Mounts = append(c.Mounts, m)
			}
			args = args[2:]
		default:
			return c, fmt.Errorf("unknown flag: %s", name)
		}
	}
	if len(args) == 0 || c.Action == "exec" && len(args) == 1 {
		return c, fmt.Errorf("got the arguments %q, want an image and a command", args)
	}
	c.Image, c.Command = args[0], args[1:]
	source, target, _ := strings.Cut(c.Home, ":")
	c.Home = target
	own := []mount{{Source: source, Target: target}}
	if !strings.Contains(c.Without, "tmp") {
		own = []mount{{Source: "/tmp", Target: "/tmp"}, {Source: "/var/tmp", Target: "/var/tmp"}, own[0]}
	}
	c.Mounts = append(own, c.Mounts...)
	return c, nil
}

func parseMount(text string) (m mount, err error) {
	fields, err := csv.NewReader(strings.NewReader(text)).Read()
	if err != nil {
		return m, fmt.Errorf("while parsing mount %q: %w", text, err)
	}
	for _, field := range fields {
		switch name, value, _ := strings.Cut(field, "="); name {
		case "source":
			m.Source = value
		case "destination":
			m.Target = value
		case "ro":
			m.ReadOnly = true
		case "type":
		default:
			return m, fmt.Errorf("invalid key %q in mount %q", name, text)
		}
	}
	return m, nil
}
