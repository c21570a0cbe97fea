package nvidia

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// Timeout for loading the kernel modules; the driver probes every GPU on load.
	moduleLoadTimeout = 90 * time.Second
	maxSetupAttempts  = 5 // consecutive failures after which setup is left to an operator
	modprobeHint      = "start the agent as root, or run as root: nvidia-modprobe -u -c 0"
)

// toolDirs are the directories searched for nvidia-modprobe and modprobe. The agent's PATH may not
// include /sbin.
var toolDirs = []string{"usr/bin", "usr/sbin", "sbin", "bin"}

// driverSetup loads missing NVIDIA kernel modules and creates missing device files.
type driverSetup struct {
	root   string
	isRoot bool // whether this process runs as root
	run    func(ctx context.Context, program string, args ...string) error

	failedAttempts int // number of consecutive failed attempts
}

// newDriverSetup returns a driverSetup for the local host.
func newDriverSetup() *driverSetup {
	return &driverSetup{root: "/", isRoot: os.Geteuid() == 0, run: func(ctx context.Context, program string, args ...string) error {
		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Env, cmd.Dir, cmd.WaitDelay = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}, "/", time.Second
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %.200s", strings.Join(cmd.Args, " "), err, strings.Join(strings.Fields(string(out)), " "))
		}
		return nil
	}}
}

// EnsureReady loads the nvidia and nvidia-uvm modules if the host has NVIDIA GPUs, and creates
// missing device files. It does nothing if the driver is ready. The error describes what is still
// missing and how to fix it. A failure does not leave the host less usable than before.
func (d *driverSetup) EnsureReady(ctx context.Context) error {
	s := ReadDriverState(d.root)
	if s.CheckReady() == nil {
		d.failedAttempts = 0
		return nil
	}
	if !d.isRoot || d.failedAttempts == maxSetupAttempts || s.Version == "" && s.usesNouveau() {
		return s.CheckReady()
	}
	d.failedAttempts++
	timed, cancel := context.WithTimeout(ctx, moduleLoadTimeout)
	defer cancel()
	failed := d.loadModules(timed, s)
	s = ReadDriverState(d.root)
	for _, f := range s.MissingFiles { // nvidia-modprobe can succeed without creating every file
		if err := f.create(d.root); err != nil {
			failed = errors.Join(failed, err)
		}
	}
	return ReadDriverState(d.root).notReadyError(failed)
}

// loadModules loads the kernel modules with nvidia-modprobe, or with modprobe as a fallback.
func (d *driverSetup) loadModules(ctx context.Context, s DriverState) error {
	if program := d.findTool("nvidia-modprobe"); program != "" {
		args := []string{"-u", "-c", "0"}
		for _, g := range s.GPUs {
			if g.Minor > 0 {
				args = append(args, "-c", strconv.Itoa(g.Minor))
			}
		}
		return d.run(ctx, program, args...)
	}
	program := d.findTool("modprobe")
	if program == "" {
		return errors.New("neither nvidia-modprobe nor modprobe is installed")
	}
	if s.Version == "" {
		if err := d.run(ctx, program, "nvidia"); err != nil {
			return err
		}
	}
	return d.run(ctx, program, "nvidia-uvm")
}

func (d *driverSetup) findTool(program string) string {
	for _, dir := range toolDirs {
		if st, err := os.Stat(filepath.Join(d.root, dir, program)); err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0 {
			return filepath.Join(d.root, dir, program)
		}
	}
	return ""
}

// UnusableReason returns why CUDA cannot use the GPU with the given device file, including the fix.
// It returns "" if no problem is known.
func (s DriverState) UnusableReason(path string) string {
	// /proc and /sys may not show the driver, as in some containers.
	if len(s.UsableGPUs()) == 0 || s.Version == "" {
		return ""
	}
	if !s.UVM {
		return s.notReadyError(nil).Error()
	}
	for _, f := range s.MissingFiles {
		if f.Path == path || f.Path == "/dev/nvidiactl" || f.Path == "/dev/nvidia-uvm" {
			return fmt.Sprintf("the device file %s is missing; %s", f.Path, modprobeHint)
		}
	}
	return ""
}

// CheckReady returns nil if the modules and device files that tasks need are present. Otherwise the
// error describes the problem and the fix.
func (s DriverState) CheckReady() error { return s.notReadyError(nil) }

// usesNouveau reports whether a GPU is bound to nouveau, which prevents NVIDIA's driver from
// loading.
func (s DriverState) usesNouveau() bool {
	return slices.ContainsFunc(s.GPUs, func(g PCIGPU) bool { return g.BoundDriver == "nouveau" })
}

func (s DriverState) notReadyError(cause error) error {
	what := ""
	switch {
	case len(s.UsableGPUs()) == 0:
		return nil
	case s.Version == "" && s.usesNouveau():
		return errors.New("the GPU uses the nouveau driver, but CUDA requires the NVIDIA driver; install the NVIDIA driver, which disables nouveau, and reboot the host")
	case s.Version == "":
		what = "the NVIDIA driver is not loaded"
	case !s.UVM:
		what = "the kernel module nvidia-uvm, which CUDA requires, is not loaded"
	case len(s.MissingFiles) > 0:
		what = "the device file " + s.MissingFiles[0].Path + " is missing"
		if more := len(s.MissingFiles) - 1; more > 0 {
			what += fmt.Sprintf(", along with %d more", more)
		}
	default:
		return nil
	}
	if cause != nil {
		return fmt.Errorf("%s; %s (%w)", what, modprobeHint, cause)
	}
	return fmt.Errorf("%s; %s", what, modprobeHint)
}
