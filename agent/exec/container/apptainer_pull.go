package container

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/childproc"
	"llmos/agent/exec/docker"
	"llmos/agent/exec/procfs"
	"llmos/agent/taskfs"
	"llmos/proto/registryauth"
	"llmos/proto/util/ctxtime"
)

const (
	mutableImageTTL      = 24 * time.Hour // how long a cached image with a mutable tag is reused
	lockRetryInterval    = 500 * time.Millisecond
	maxOutputTailBytes   = 64 << 10 // output kept for error messages
	maxReasonBytes       = 1 << 10  // length limit of the reported error line
	minPullProgressBytes = 4 << 10  // less than this may be a log line or a keepalive
	pollsPerStallTimeout = 18
)

// ApptainerPull describes how to pull a registry image into a SIF file.
type ApptainerPull struct {
	Binary     string // path of the apptainer or singularity binary
	Image      string // image reference
	CacheDir   string // directory for image files
	TempDir    string // directory for intermediate files
	Name       string // optional tag whose file becomes the pulled one, for a later outage of the registry
	Login      registryauth.Login
	MutableTag bool // the tag may later refer to a different image
	User       *syscall.Credential

	stallTimeout time.Duration // 0 means docker.PullStallTimeout
}

// ImagePath returns the path of the image file in the cache.
func (p ApptainerPull) ImagePath() string {
	return filepath.Join(p.CacheDir, url.PathEscape(p.Image)+".sif")
}

// IsCached reports whether the image file exists and has not expired. files is the root directory
// with the task's rights, because tasks can write to the cache.
func (p ApptainerPull) IsCached(files *taskfs.Dir) bool {
	info, err := files.Stat(p.ImagePath())
	return err == nil && (!p.MutableTag || time.Since(info.ModTime()) < mutableImageTTL)
}

// Run pulls the image unless the image is cached. A file lock serializes concurrent pulls of the
// same image.
func (p ApptainerPull) Run(ctx context.Context, files *taskfs.Dir) error {
	if err := files.MkdirAll(p.CacheDir, 0o755); err != nil {
		return err
	}
	lock, err := files.OpenFile(p.ImagePath()+".lock", os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW, 0o644)
	if err != nil {
		return err
	}
	defer lock.Close()
	for unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		if err := ctxtime.Sleep(ctx, lockRetryInterval); err != nil {
			return err
		}
	}
	if p.IsCached(files) {
		return nil
	}
	tmpPath := p.ImagePath() + ".new"
	if err := files.RemoveAll(tmpPath); err != nil { // a task may have left a link or a named pipe
		return err
	}
	defer files.RemoveAll(tmpPath)
	if err := p.pull(ctx, tmpPath); err != nil {
		return err
	}
	if p.Name != "" && p.Name != p.Image {
		tagPath := ApptainerPull{CacheDir: p.CacheDir, Image: p.Name}.ImagePath()
		_ = files.RemoveAll(tagPath)
		_ = files.Link(tmpPath, tagPath) // the task does not need the link
	}
	return files.Rename(tmpPath, p.ImagePath())
}

// pull runs Apptainer to download and convert the image. Canceling ctx kills Apptainer's process
// group, and so does a stall.
func (p ApptainerPull) pull(ctx context.Context, into string) error {
	ctx, watchdog := docker.NewPullWatchdog(ctx, docker.PullSilenceTimeout)
	cmd := exec.CommandContext(ctx, p.Binary, "--quiet", "pull", "--disable-cache", "--force", into, "docker://"+p.Image)
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + p.TempDir, "TMPDIR=" + p.TempDir}, p.authEnv()...)
	cmd.Dir = p.TempDir
	output := &outputTail{}
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.User}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	err := childproc.Start(cmd)
	if err == nil {
		go p.watchProgress(ctx, cmd.Process.Pid, watchdog)
		err = cmd.Wait()
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	} else if words := output.lastLine(); err != nil && words != "" {
		err = errors.New(words)
	}
	return watchdog.Finish(err)
}

// watchProgress extends the watchdog while the process group pgid writes data, until ctx is done.
// Apptainer reports no progress, but each phase of a pull writes files. If the kernel provides no
// I/O counters, the watchdog keeps its initial timeout.
func (p ApptainerPull) watchProgress(ctx context.Context, pgid int, watchdog *docker.PullWatchdog) {
	timeout := cmp.Or(p.stallTimeout, docker.PullStallTimeout)
	last := int64(-minPullProgressBytes)
	for ctxtime.Sleep(ctx, timeout/pollsPerStallTimeout) == nil {
		// The total can shrink when a member exits.
		if written, ok := procfs.GroupBytesWritten(pgid); ok && max(written-last, last-written) >= minPullProgressBytes {
			last = written
			watchdog.Extend(timeout)
		}
	}
}

// authEnv returns the environment variables with the registry user name and password, if any.
func (p ApptainerPull) authEnv() []string {
	if p.Login.Username == "" {
		return nil
	}
	_, settings := apptainerEnvPrefixes(p.Binary)
	return []string{settings + "DOCKER_USERNAME=" + p.Login.Username, settings + "DOCKER_PASSWORD=" + p.Login.Password}
}

// outputTail is a writer that keeps only the end of a program's output.
type outputTail struct{ bytes.Buffer }

func (t *outputTail) Write(p []byte) (int, error) {
	if t.Len() > maxOutputTailBytes {
		t.Reset()
	}
	return t.Buffer.Write(p)
}

// lastLine returns the last line of output, without a leading "FATAL:".
func (t *outputTail) lastLine() string {
	lines := strings.Split(strings.TrimSpace(t.String()), "\n")
	line := strings.TrimSpace(strings.TrimPrefix(lines[len(lines)-1], apptainerFatalPrefix))
	return strings.ToValidUTF8(line[:min(len(line), maxReasonBytes)], "")
}
