package taskattach

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/windows"
	"golang.org/x/term"

	"llmos/proto/util/ctxtime"
)

const windowSizePollInterval = 200 * time.Millisecond

// WindowSize returns the size of the console. Only an output handle has a size on Windows.
func WindowSize(*os.File) (columns, rows int, err error) {
	if columns, rows, err = term.GetSize(int(os.Stdout.Fd())); err != nil {
		return term.GetSize(int(os.Stderr.Fd()))
	}
	return columns, rows, nil
}

// WatchWindowSize calls changed after each change of the console's size, until stop is called.
// Windows has no signal for that event, so the size is polled.
func WatchWindowSize(changed func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	columns, rows, _ := WindowSize(nil)
	go func() {
		for ctxtime.Sleep(ctx, windowSizePollInterval) == nil {
			if c, r, err := WindowSize(nil); err == nil && (c != columns || r != rows) {
				columns, rows = c, r
				changed()
			}
		}
	}()
	return cancel
}

// enableRawOutput stops the console from adding a carriage return to each line feed.
func enableRawOutput() (restore func()) {
	out := windows.Handle(os.Stdout.Fd())
	var mode uint32
	if windows.GetConsoleMode(out, &mode) != nil || windows.SetConsoleMode(out, mode|windows.DISABLE_NEWLINE_AUTO_RETURN) != nil {
		return func() {}
	}
	return func() { _ = windows.SetConsoleMode(out, mode) }
}

func keyboard(tty *os.File) io.Reader { return consoleKeyboard{tty} }

// consoleKeyboard passes Ctrl-Z to the task. Package os reports that key as the end of the input.
type consoleKeyboard struct{ tty *os.File }

func (k consoleKeyboard) Read(p []byte) (int, error) {
	n, err := k.tty.Read(p)
	if err == io.EOF && term.IsTerminal(int(k.tty.Fd())) {
		return copy(p, "\x1a"), nil
	}
	return n, err
}
