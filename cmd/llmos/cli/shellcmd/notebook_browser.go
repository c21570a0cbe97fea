package shellcmd

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"time"

	"llmos/proto/util/ctxtime"
)

// browserOpenTimeout limits how long the browser opener, such as xdg-open, may run.
const browserOpenTimeout = time.Minute

// printAndOpenURL waits until Jupyter is reachable at the local address and prints the URL. It also
// opens the URL in a browser if a display is available.
func (s *notebookSession) printAndOpenURL(ctx context.Context, address, token string) {
	for !isJupyterReachable(ctx, address) {
		if ctxtime.Sleep(ctx, notebookPollInterval) != nil {
			return
		}
	}
	s.a.Printf("%s/lab?token=%s\n", address, token)
	s.logf("press Ctrl-C to stop forwarding the port; job %s keeps running", s.job)
	if opener := s.findBrowserOpener(); opener != "" && !s.noBrowser {
		if err := openInBrowser(ctx, opener, address+"/lab?token="+token); err != nil {
			s.logf("llmos: cannot open a browser: %v", err)
		}
	}
}

func isJupyterReachable(ctx context.Context, address string) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"/api", nil)
	if err != nil {
		return false
	}
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: notebookProbeTimeout} // a fresh Transport ignores proxy settings
	resp, err := client.Do(req)
	if err != nil {
		return false
	}
	resp.Body.Close()
	return true
}

// findBrowserOpener returns the path of the program that opens a browser. It returns "" if there is
// no display or the program is not installed.
func (s *notebookSession) findBrowserOpener() string {
	name := "xdg-open"
	if runtime.GOOS == "darwin" {
		name = "open"
	} else if runtime.GOOS == "windows" {
		name = "rundll32"
	} else if s.a.Getenv("DISPLAY") == "" && s.a.Getenv("WAYLAND_DISPLAY") == "" {
		return ""
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return ""
	}
	return path
}

// openInBrowser opens address through a temporary HTML file that redirects to it. The address
// contains the token, and every local user could read it on a command line.
func openInBrowser(ctx context.Context, opener, address string) error {
	page, err := os.CreateTemp("", "llmos-notebook-*.html")
	if err != nil {
		return err
	}
	defer os.Remove(page.Name())
	_, err = fmt.Fprintf(page, "<!doctype html><meta http-equiv=refresh content=\"0; url=%s\">\n", html.EscapeString(address))
	if closed := page.Close(); err == nil {
		err = closed
	}
	if err != nil {
		return err
	}
	opening, cancel := context.WithTimeout(ctx, browserOpenTimeout)
	defer cancel()
	args := []string{page.Name()}
	if runtime.GOOS == "windows" {
		args = []string{"url.dll,FileProtocolHandler", page.Name()}
	}
	if err := exec.CommandContext(opening, opener, args...).Run(); err != nil && ctx.Err() == nil {
		return err
	}
	<-ctx.Done() // keep the file, because the browser may read it late
	return nil
}
