package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
	"llmos/test/manual"
)

// shell runs commands from the documentation with a temporary home directory and the built llmos
// binary.
type shell struct {
	t    *testing.T
	root string
	env  []string
	back []*exec.Cmd
}

func (s *shell) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-c", "exec "+line)
	cmd.Dir, cmd.Env = s.root, append(os.Environ(), s.env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return cmd
}

// progressWriter collects a command's output and restarts a timer on every write.
type progressWriter struct {
	text  strings.Builder
	timer *time.Timer
}

func (w *progressWriter) Write(p []byte) (int, error) {
	w.timer.Reset(wait.Timeout)
	return w.text.Write(p)
}

// run runs a command that must succeed. The timeout applies only while the command prints nothing,
// because the duration of a training job depends on the load of the machine.
func (s *shell) run(line string) (output string) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	out := &progressWriter{timer: time.AfterFunc(wait.Timeout, cancel)}
	defer out.timer.Stop()
	cmd := s.command(ctx, line)
	cmd.Stdout, cmd.Stderr = out, out
	err := cmd.Run()
	s.t.Logf("$ %s\n%s", line, &out.text)
	if err != nil {
		s.t.Fatalf("the documented command %s failed: %v", line, err)
	}
	return out.text.String()
}

// startBackground starts a long-running command, such as a server, and stops it when the test ends.
func (s *shell) startBackground(line, name string) {
	s.t.Helper()
	log, err := os.Create(filepath.Join(s.t.TempDir(), name+".log"))
	if err != nil {
		s.t.Fatal(err)
	}
	cmd := s.command(context.Background(), line)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.back = append(s.back, cmd)
	s.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		done := make(chan struct{})
		go func() { _ = cmd.Wait(); close(done) }()
		select {
		case <-done:
		case <-time.After(time.Minute):
			_ = cmd.Process.Kill()
			s.t.Errorf("%s is still running a minute after SIGTERM, want an exit", line)
		}
		text, _ := os.ReadFile(log.Name())
		s.t.Logf("output of %s:\n%s", line, text)
		_ = log.Close()
	})
}

// waitForOutput repeats a command until its output contains word.
func (s *shell) waitForOutput(line, word string) (output string) {
	s.t.Helper()
	var out []byte
	wait.NoError(s.t, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		out, _ = s.command(ctx, line).CombinedOutput()
		if !strings.Contains(string(out), word) {
			return fmt.Errorf("%s printed %q, want text that contains %q", line, out, word)
		}
		return nil
	})
	return string(out)
}

func newShell(t *testing.T) *shell {
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	return &shell{t: t, root: root, env: []string{"HOME=" + home, "XDG_CONFIG_HOME=", "XDG_DATA_HOME=", "LLMOS_CLIENT_DIR="}}
}

// TestReadmeAndQuickstartCommandsRun runs the commands of the README and the quickstart that are
// marked with test=readme.
func TestReadmeAndQuickstartCommandsRun(t *testing.T) {
	skipIfShort(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	s.env = append(s.env, "PATH="+bin+":"+os.Getenv("PATH"))
	output := ""
	for _, path := range []string{"README.md", "docs/get-started/quickstart.md"} {
		page, err := manual.Read(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range page.Blocks {
			if block.Attributes["test"] != "readme" {
				continue
			}
			for line := range strings.Lines(block.Text) {
				switch line = strings.TrimPrefix(strings.TrimSpace(line), "bin/"); {
				case line == "make build":
					s.run("make -n build")
				case line == "llmos dev":
					s.startBackground(line, "dev")
					s.waitForOutput("llmos nodes", "ready")
				case strings.HasPrefix(line, "llmos why "):
					output += s.waitForOutput(line, "GPU")
				default:
					output += s.run(line)
				}
			}
		}
	}
	for _, want := range []string{"rank 0 has GPU 0", "second-1 is pending"} {
		if !strings.Contains(output, want) {
			t.Errorf("the documented commands printed no %q", want)
		}
	}
}
