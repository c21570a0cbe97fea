package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"

	"llmos/test/harness/rig"
)

var linkPattern = regexp.MustCompile(`http://llmos\.localhost:\d+/#[A-Z0-9]+`)

// browserEnv holds the paths of the llmos binaries, the browser and the browser scripts.
type browserEnv struct{ bin, chromium, scripts string }

func newBrowserEnv(bin string) (l browserEnv, err error) {
	root, err := rig.Root()
	if err != nil {
		return l, err
	}
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		return l, fmt.Errorf("%w: apt-get install chromium", err)
	}
	return browserEnv{bin, chromium, filepath.Join(root, "server/web/console/node_modules/.cache/llmos-test")}, nil
}

// runScript runs a browser script against the cluster's web console and returns the script's
// output.
func (e browserEnv) runScript(ctx context.Context, c *rig.Cluster, script string, env ...string) (said string, err error) {
	door := c.Command(context.WithoutCancel(ctx), "console", "--listen", "127.0.0.1:0")
	door.Stderr = os.Stderr
	link, err := startConsole(door)
	if err != nil {
		return "", err
	}
	defer func() {
		_ = door.Process.Signal(syscall.SIGTERM)
		_ = door.Wait() // an error is expected after SIGTERM
	}()
	cmd := exec.CommandContext(ctx, "node", filepath.Join(e.scripts, script+".mjs"))
	cmd.Env = append(append(os.Environ(), env...), "LINK="+link, "CHROMIUM="+e.chromium, "PICTURES="+c.Dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return string(out), nil
}

// startConsole starts cmd and returns the first console link that it prints.
func startConsole(cmd *exec.Cmd) (link string, err error) {
	out, err := cmd.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := cmd.Start(); err != nil {
		return "", err
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if link = linkPattern.FindString(lines.Text()); link != "" {
			go func() { _, _ = io.Copy(io.Discard, out) }() // discard the remaining output
			return link, nil
		}
	}
	return "", errors.Join(errors.New("llmos console printed no link"), cmd.Wait())
}
