// Package console tests the web console in a browser against real clusters and takes screenshots of
// its pages. The browser scripts are in server/web/console/test.
package console

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/rig"
)

const patience = 8 * time.Minute // timeout for all browser actions in one test

var linkForm = regexp.MustCompile(`http://llmos\.localhost:\d+/#[A-Z0-9]+`)

// tools has the paths of the binaries, browser, scripts and screenshot directory that make
// test-console prepares.
type tools struct{ root, bin, chromium, scripts, pictures string }

func find(t *testing.T) tools {
	pictures := os.Getenv("LLMOS_TEST_CONSOLE")
	if pictures == "" {
		t.Skip("make test-console runs this, and names a folder for pictures in LLMOS_TEST_CONSOLE")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("%v: apt-get install chromium", err)
	}
	if pictures, err = filepath.Abs(pictures); err == nil {
		err = os.MkdirAll(pictures, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	return tools{root, bin, chromium, filepath.Join(root, "server/web/console/node_modules/.cache/llmos-test"), pictures}
}

// browse runs a browser script against the console at link.
func (tl tools) browse(t *testing.T, script, link string, env ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", filepath.Join(tl.scripts, script+".mjs"))
	cmd.Env = append(append(os.Environ(), env...), "LINK="+link, "CHROMIUM="+tl.chromium, "PICTURES="+tl.pictures)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// open starts a command that prints a console link, and returns the link. The command runs until
// the test ends.
func open(t *testing.T, cmd *exec.Cmd) (link string) {
	t.Helper()
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		var ended *exec.ExitError
		if err := cmd.Wait(); err != nil && !errors.As(err, &ended) {
			t.Error(err)
		}
	})
	var said strings.Builder
	for lines := bufio.NewScanner(out); lines.Scan(); fmt.Fprintln(&said, lines.Text()) {
		if link = linkForm.FindString(lines.Text()); link != "" {
			go func() {
				for lines.Scan() { // drain the remaining output
				}
			}()
			return link
		}
	}
	t.Fatalf("no link was printed: %s", said.String())
	return ""
}

func freeAddr(t *testing.T) string {
	port, err := rig.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", port)
}

func TestWebConsoleWorksInBrowserOnDevCluster(t *testing.T) {
	f := find(t)
	t.Parallel()
	dir := t.TempDir()
	binary, server := filepath.Join(f.bin, "llmos"), freeAddr(t)
	adminDir, userDir := filepath.Join(dir, "admin"), filepath.Join(dir, "alice")
	devLink := open(t, exec.Command(binary, "dev", "--data-dir", filepath.Join(dir, "dev"), "--client-dir", adminDir, "--devices", "8xH100-80GB",
		"--listen", server, "--agent-listen", freeAddr(t), "--gateway", freeAddr(t), "--console", freeAddr(t)))

	// Most of the test runs as a user whose name differs from the generated user ID.
	llmos := func(clientDir string, args ...string) string {
		cmd := exec.Command(binary, append(args, "--client-dir", clientDir)...)
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("llmos %s: %v", args[0], err)
		}
		return strings.TrimSpace(string(out))
	}
	llmos(userDir, "login", llmos(adminDir, "token", "create", "--role", "user", "--quiet"), "--server", server)
	userID := regexp.MustCompile(`u-[0-9a-f]{12}`).FindString(llmos(userDir, "user", "ls", "--output", "json"))
	llmos(adminDir, "user", "role", userID, "admin", "--name", "alice")
	link := open(t, exec.Command(binary, "console", "--listen", freeAddr(t), "--client-dir", userDir))
	f.browse(t, "dev", link, "DEV_LINK="+devLink, "LLMOS_CLIENT_DIR="+userDir, "PATH="+f.bin+string(os.PathListSeparator)+os.Getenv("PATH"))
}

func TestWebConsoleWorksInBrowserOnThreeServers(t *testing.T) {
	f := find(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	c, err := rig.Start(ctx, rig.Config{Bin: f.bin, Dir: t.TempDir(), Servers: 3, Agents: 2, Devices: "8xH100-80GB"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	if _, err := c.Run(ctx, "run", "--name", "steps", "--", "sh", "-c", "i=0; while sleep 0.1; do i=$((i+1)); echo @llmos step=$i steps=100000; done"); err != nil {
		t.Fatal(err)
	}
	leader, err := c.Leader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	link := open(t, c.Command(context.Background(), "console", "--listen", freeAddr(t)))
	f.browse(t, "servers", link, fmt.Sprintf("LEADER=%d", leader.Pid()), "STEPS=10")
}
