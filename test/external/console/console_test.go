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

	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

const browserTimeout = 8 * time.Minute // timeout for all browser actions in one test

var linkPattern = regexp.MustCompile(`http://llmos\.localhost:\d+/#[A-Z0-9]+`)

// tools has the paths of the binaries, browser, scripts and screenshot directory that make
// test-console prepares.
type tools struct{ root, bin, chromium, scripts, screenshotDir string }

func findBrowserTools(t *testing.T) tools {
	pictures := os.Getenv("LLMOS_TEST_CONSOLE")
	if pictures == "" {
		t.Skip("make test-console sets LLMOS_TEST_CONSOLE to a screenshot directory and runs this test")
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

// runBrowserScript runs a browser script against the console at link.
func (tl tools) runBrowserScript(t *testing.T, script, link string, env ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), browserTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "node", filepath.Join(tl.scripts, script+".mjs"))
	cmd.Env = append(append(os.Environ(), env...), "LINK="+link, "CHROMIUM="+tl.chromium, "PICTURES="+tl.screenshotDir)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("the browser script failed: %v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// startAndReadLink starts a command that prints a console link, and returns the link. The command runs
// until the test ends.
func startAndReadLink(t *testing.T, cmd *exec.Cmd) (link string) {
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
		var exitErr *exec.ExitError
		if err := cmd.Wait(); err != nil && !errors.As(err, &exitErr) {
			t.Error(err)
		}
	})
	var output strings.Builder
	for lines := bufio.NewScanner(out); lines.Scan(); fmt.Fprintln(&output, lines.Text()) {
		if link = linkPattern.FindString(lines.Text()); link != "" {
			go func() {
				for lines.Scan() { // drain the remaining output
				}
			}()
			return link
		}
	}
	t.Fatalf("the command printed %q, want a console link", output.String())
	return ""
}

func TestWebConsoleWorksInBrowserOnDevCluster(t *testing.T) {
	f := findBrowserTools(t)
	t.Parallel()
	dir := t.TempDir()
	binary, server := filepath.Join(f.bin, "llmos"), fixture.FreeAddr(t)
	adminDir, userDir := filepath.Join(dir, "admin"), filepath.Join(dir, "alice")
	devLink := startAndReadLink(t, exec.Command(binary, "dev", "--data-dir", filepath.Join(dir, "dev"), "--client-dir", adminDir, "--devices", "8xH100-80GB",
		"--listen", server, "--agent-listen", fixture.FreeAddr(t), "--gateway", fixture.FreeAddr(t), "--console", fixture.FreeAddr(t)))

	// Most of the test runs as a user whose name differs from the user ID.
	llmos := func(clientDir string, args ...string) string {
		cmd := exec.Command(binary, append(args, "--client-dir", clientDir)...)
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("llmos %s: %v", args[0], err)
		}
		return strings.TrimSpace(string(out))
	}
	llmos(userDir, "login", llmos(adminDir, "token", "create", "--for", "account-7", "--role", "admin", "--quiet"), "--server", server)
	llmos(adminDir, "user", "role", "account-7", "admin", "--name", "alice")
	link := startAndReadLink(t, exec.Command(binary, "console", "--listen", fixture.FreeAddr(t), "--client-dir", userDir))
	f.runBrowserScript(t, "dev", link, "DEV_LINK="+devLink, "LLMOS_CLIENT_DIR="+userDir, "PATH="+f.bin+string(os.PathListSeparator)+os.Getenv("PATH"))
}

func TestWebConsoleDiagnosesAndComparesRuns(t *testing.T) {
	runScriptOnDevCluster(t, "runs")
}

func TestWebConsoleChartsEveryMetric(t *testing.T) {
	runScriptOnDevCluster(t, "metrics")
}

func TestWebConsoleOrdersAndFiltersThousandsOfJobs(t *testing.T) {
	runScriptOnDevCluster(t, "job_list")
}

func TestWebConsoleShowsModelsAndDatasets(t *testing.T) {
	runScriptOnDevCluster(t, "artifacts")
}

func TestWebConsoleListsDownloadsAndDeletesVolumes(t *testing.T) {
	runScriptOnDevCluster(t, "volumes")
}

func TestWebConsoleShowsRoundsOfSites(t *testing.T) {
	runScriptOnDevCluster(t, "rounds")
}

// runScriptOnDevCluster runs a browser script against a new development cluster with 8 GPUs.
func runScriptOnDevCluster(t *testing.T, script string) {
	f := findBrowserTools(t)
	t.Parallel()
	clientDir := t.TempDir()
	link := startAndReadLink(t, exec.Command(filepath.Join(f.bin, "llmos"), "dev", "--data-dir", t.TempDir(), "--client-dir", clientDir, "--devices", "8xH100-80GB",
		"--listen", fixture.FreeAddr(t), "--agent-listen", fixture.FreeAddr(t), "--gateway", fixture.FreeAddr(t), "--console", fixture.FreeAddr(t)))
	searchPath := f.bin + string(os.PathListSeparator) + os.Getenv("PATH")
	f.runBrowserScript(t, script, link, "SOURCE_DIR="+f.root, "PROJECT_DIR="+t.TempDir(), "LLMOS_CLIENT_DIR="+clientDir, "PATH="+searchPath)
}

func TestWebConsoleWorksInBrowserOnThreeServers(t *testing.T) {
	f := findBrowserTools(t)
	t.Parallel()
	c := fixture.Start(t, rig.Config{Servers: 3, Agents: 2, Devices: "8xH100-80GB"})
	if _, err := c.Run(c.Ctx, "run", "--name", "steps", "--", "sh", "-c", "i=0; while sleep 0.1; do i=$((i+1)); echo @llmos step=$i steps=100000; done"); err != nil {
		t.Fatal(err)
	}
	leader, err := c.Leader(c.Ctx)
	if err != nil {
		t.Fatal(err)
	}
	link := startAndReadLink(t, c.Command(context.Background(), "console", "--listen", fixture.FreeAddr(t)))
	f.runBrowserScript(t, "servers", link, fmt.Sprintf("LEADER=%d", leader.Pid()), "STEPS=10")
}
