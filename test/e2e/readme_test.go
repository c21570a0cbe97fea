package e2e

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/rig"
)

// block is a fenced piece of shell in the README or the guide; host is set by ```sh host=ADDRESS.
type block struct {
	host  string
	lines []string
}

// readmeBlocks gives the shell blocks of the README and then those of the guide's pages, by name.
func readmeBlocks(t *testing.T, root string) []block {
	t.Helper()
	pages, err := filepath.Glob(filepath.Join(root, "docs", "*.md"))
	if err != nil {
		t.Fatal(err)
	}
	var out []block
	for _, page := range append([]string{filepath.Join(root, "README.md")}, pages...) {
		src, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, shellBlocks(src)...)
	}
	if len(out) < 12 {
		t.Fatalf("found only %d shell blocks in the README and the guide", len(out))
	}
	return out
}

func shellBlocks(src []byte) []block {
	var out []block
	open := false
	for scanner := bufio.NewScanner(bytes.NewReader(src)); scanner.Scan(); {
		text := scanner.Text()
		switch {
		case !open && strings.HasPrefix(text, "```sh"):
			open = true
			host := strings.TrimPrefix(strings.TrimSpace(strings.TrimPrefix(text, "```sh")), "host=")
			out = append(out, block{host: host})
		case open && text == "```":
			open = false
		case open && strings.TrimSpace(text) != "":
			last := &out[len(out)-1]
			last.lines = append(last.lines, text)
		}
	}
	return out
}

// shell runs README commands in one sandbox: a home of its own, and the built program.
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
	w.timer.Reset(patience)
	return w.text.Write(p)
}

// run runs a command that must succeed. The timeout applies only while the command prints nothing,
// because the duration of a training job depends on the load of the machine.
func (s *shell) run(line string) string {
	s.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	out := &progressWriter{timer: time.AfterFunc(patience, cancel)}
	defer out.timer.Stop()
	cmd := s.command(ctx, line)
	cmd.Stdout, cmd.Stderr = out, out
	err := cmd.Run()
	s.t.Logf("$ %s\n%s", line, &out.text)
	if err != nil {
		s.t.Fatalf("README: %s: %v", line, err)
	}
	return out.text.String()
}

// background starts a command that a person would leave running.
func (s *shell) background(line, name string) {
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
			s.t.Errorf("%s did not end on SIGTERM", line)
		}
		text, _ := os.ReadFile(log.Name())
		s.t.Logf("%s said:\n%s", line, text)
		_ = log.Close()
	})
}

// until repeats a command until its output holds a word.
func (s *shell) until(line, word string) string {
	s.t.Helper()
	var out []byte
	if !eventually(func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		out, _ = s.command(ctx, line).CombinedOutput()
		return strings.Contains(string(out), word)
	}) {
		s.t.Fatalf("README: %s never said %q:\n%s", line, word, out)
	}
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

// TestReadmeFirstMinute runs the commands of "A first job in a minute", each as it is
// printed but for the path of the program.
func TestReadmeFirstMinute(t *testing.T) {
	slow(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	for _, b := range readmeBlocks(t, s.root) {
		if b.host != "" {
			continue
		}
		for _, line := range b.lines {
			local := strings.ReplaceAll(line, "bin/llmos", bin+"/llmos")
			switch {
			case line == "make build":
				s.run("make -n build")
			case strings.HasSuffix(line, "llmos dev"):
				s.background(local, "dev")
				s.until(bin+"/llmos nodes", "ready")
			case strings.Contains(line, " why "):
				s.until(local, "GPU")
			default:
				s.run(local)
			}
		}
	}
}
