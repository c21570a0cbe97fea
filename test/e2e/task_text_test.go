package e2e

import (
	"io"
	"strings"
	"testing"

	"github.com/creack/pty"

	pb "llmos/proto/llmos/v1"
)

func TestTaskEscapeCodesAreFilteredOnlyOnTTY(t *testing.T) {
	const (
		printf   = `printf '\033[32mgreen\033[0m\033]52;c;aGk=\007\033[6n\rbar\n'`
		written  = "\x1b[32mgreen\x1b[0m\x1b]52;c;aGk=\a\x1b[6n\rbar\n"
		filtered = "\x1b[32mgreen\x1b[0m\rbar"
	)
	c := startCluster(t, 1, 1, "none")
	onTerminal := func(args ...string) string {
		cmd := c.Command(c.Ctx, args...)
		tty, err := pty.Start(cmd)
		if err != nil {
			t.Fatal(err)
		}
		defer tty.Close()
		shown, _ := io.ReadAll(tty) // The read ends with EIO when the command exits.
		if err := cmd.Wait(); err != nil {
			t.Fatalf("llmos %v on a terminal failed: %v: %q", args, err, shown)
		}
		return string(shown)
	}
	for _, args := range [][]string{{"run", "--follow", "--name", "loud", "--", "sh", "-c", printf}, {"logs", "-f", "loud"}, {"logs", "--raw", "loud"}} {
		if got := onTerminal(args...); !strings.Contains(got, filtered) {
			t.Errorf("llmos %v showed %q, want %q", args, got, filtered)
		}
	}
	if got := mustRun(t, c, "logs", "-f", "loud"); got != written {
		t.Errorf("llmos logs -f wrote %q to a pipe, want %q", got, written)
	}
	if got := onTerminal("shell", "--", "sh", "-c", printf); !strings.Contains(got, "\x1b]52;c;aGk=\a") {
		t.Errorf("llmos shell printed %q, want the unfiltered escape sequences", got)
	}
}

func TestMetricWithInvalidUTF8NameIsReadable(t *testing.T) {
	c := startCluster(t, 1, 1, "none")
	mustRun(t, c, "run", "--wait", "--name", "train", "--", "printf", `@llmos step=1 loss=2 b\377d=3\n`)
	api, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	resp, err := pb.NewClusterServiceClient(api).GetSeries(c.Ctx, &pb.GetSeriesRequest{JobId: "train", Names: []string{"loss", "b\ufffdd"}})
	if err != nil || len(resp.Series) != 2 {
		t.Errorf("GetSeries() returned %v, %v; want 2 series", resp, err)
	}
}
