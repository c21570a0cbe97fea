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
	ctx, c := start(t, 1, 1, "none")
	onTerminal := func(args ...string) string {
		cmd := c.Command(ctx, args...)
		tty, err := pty.Start(cmd)
		if err != nil {
			t.Fatal(err)
		}
		defer tty.Close()
		shown, _ := io.ReadAll(tty) // The read ends with EIO when the command exits.
		if err := cmd.Wait(); err != nil {
			t.Fatalf("llmos %v: %v: %q", args, err, shown)
		}
		return string(shown)
	}
	for _, args := range [][]string{{"run", "--follow", "--name", "loud", "--", "sh", "-c", printf}, {"logs", "-f", "loud"}, {"logs", "--raw", "loud"}} {
		if got := onTerminal(args...); !strings.Contains(got, filtered) {
			t.Errorf("llmos %v showed %q, want %q", args, got, filtered)
		}
	}
	if got := did(t, c, "logs", "-f", "loud"); got != written {
		t.Errorf("a pipe received %q, want %q", got, written)
	}
	if got := onTerminal("shell", "--", "sh", "-c", printf); !strings.Contains(got, "\x1b]52;c;aGk=\a") {
		t.Errorf("an interactive session was filtered: %q", got)
	}
}

func TestMetricWithInvalidUTF8NameIsReadable(t *testing.T) {
	ctx, c := start(t, 1, 1, "none")
	did(t, c, "run", "--wait", "--name", "train", "--", "printf", `@llmos step=1 loss=2 b\377d=3\n`)
	api, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer api.Close()
	resp, err := pb.NewClusterServiceClient(api).GetSeries(ctx, &pb.GetSeriesRequest{JobId: "train", Names: []string{"loss", "b\ufffdd"}})
	if err != nil || len(resp.Series) != 2 {
		t.Errorf("got %v, %v; want both series", resp, err)
	}
}
