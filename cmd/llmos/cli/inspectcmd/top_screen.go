package inspectcmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/term"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/taskattach"
)

// ANSI escape sequences for full-screen output. Entering the alternate screen also hides the
// cursor, and leaving shows the cursor again.
const (
	ansiEnterAltScreen   = "\x1b[?1049h\x1b[?25l"
	ansiLeaveAltScreen   = "\x1b[?25h\x1b[?1049l"
	ansiCursorHome       = "\x1b[H"
	ansiClearToLineEnd   = "\x1b[K"
	ansiClearToScreenEnd = "\x1b[J"
)

// keyReadBufferSize is the maximum number of bytes per keyboard read.
const keyReadBufferSize = 64

// runInteractiveTop shows the dashboard on the alternate screen until the user quits or ctx is
// canceled.
//
// It uses no TUI library. The available libraries query the terminal's colors at program start,
// which would affect every command and consume typed input.
func runInteractiveTop(ctx context.Context, a *clibase.App, b *topDashboard, fetchSnapshot func() TopSnapshot, every time.Duration) error {
	in, isFile := a.In.(*os.File)
	if !isFile || !term.IsTerminal(int(in.Fd())) {
		return clibase.InvalidInputf("llmos top is interactive, but standard input is not a terminal").Hint("to print one snapshot, run: llmos top --once")
	}
	before, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return clibase.InvalidInputf("cannot switch the terminal to raw mode: %w", err).Hint("to print one snapshot, run: llmos top --once")
	}
	fmt.Fprint(a.UnfilteredOut(), ansiEnterAltScreen)
	defer func() {
		fmt.Fprint(a.UnfilteredOut(), ansiLeaveAltScreen)
		_ = term.Restore(int(in.Fd()), before)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	keys, snapshots := make(chan string, 16), make(chan TopSnapshot, 1)
	go readKeystrokes(ctx, in, keys)
	go pollTopSnapshots(ctx, fetchSnapshot, every, snapshots)
	resized := make(chan struct{}, 1)
	defer taskattach.WatchWindowSize(func() {
		select {
		case resized <- struct{}{}:
		default: // a redraw is already pending
		}
	})()
	for {
		drawTop(a, b, in)
		select {
		case <-ctx.Done():
			return nil
		case <-resized:
		case l := <-snapshots:
			b.ApplySnapshot(l)
		case key, open := <-keys:
			if !open || !b.handleKey(key) {
				return nil
			}
		}
	}
}

func drawTop(a *clibase.App, b *topDashboard, tty *os.File) {
	width, height, err := taskattach.WindowSize(tty)
	if err != nil {
		width, height = clibase.DefaultTerminalWidth, 24
	}
	text := strings.ReplaceAll(b.Render(width, height), "\n", ansiClearToLineEnd+"\r\n")
	fmt.Fprint(a.UnfilteredOut(), ansiCursorHome)
	a.PrintData("%s%s%s", text, ansiClearToLineEnd, ansiClearToScreenEnd)
}

// pollTopSnapshots sends a new snapshot at every interval until ctx is canceled.
func pollTopSnapshots(ctx context.Context, fetchSnapshot func() TopSnapshot, every time.Duration, snapshots chan<- TopSnapshot) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		select {
		case snapshots <- fetchSnapshot():
		case <-ctx.Done():
			return
		}
	}
}

// readKeystrokes sends the names of typed keys. It returns at the end of the input, or after the
// first read that completes once ctx is canceled.
func readKeystrokes(ctx context.Context, in io.Reader, keys chan<- string) {
	defer close(keys)
	for buf := make([]byte, keyReadBufferSize); ; {
		n, err := in.Read(buf)
		if err != nil || ctx.Err() != nil {
			return
		}
		for _, key := range decodeKeystrokes(buf[:n]) {
			select {
			case keys <- key:
			case <-ctx.Done():
				return
			}
		}
	}
}

// specialKeySequences maps control characters and escape sequences to key names.
var specialKeySequences = []struct{ bytes, name string }{
	{"\x1b[A", "up"}, {"\x1bOA", "up"}, {"\x1b[B", "down"}, {"\x1bOB", "down"},
	{"\r", "enter"}, {"\n", "enter"}, {"\x03", "ctrl+c"}, {"\x1b", "esc"},
}

// decodeKeystrokes converts typed bytes to key names. It stops at an unknown escape sequence.
func decodeKeystrokes(typed []byte) (names []string) {
	text := string(typed)
next:
	for len(text) > 0 {
		for _, k := range specialKeySequences {
			rest, found := strings.CutPrefix(text, k.bytes)
			if !found {
				continue
			}
			if k.name == "esc" && strings.HasPrefix(rest, "[") { // the sequence of an unsupported key
				break next
			}
			names, text = append(names, k.name), rest
			continue next
		}
		names, text = append(names, text[:1]), text[1:]
	}
	return names
}
