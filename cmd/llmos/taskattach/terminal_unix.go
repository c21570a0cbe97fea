//go:build unix

package taskattach

import (
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/term"
)

// WindowSize returns the size of the terminal whose input is tty.
func WindowSize(tty *os.File) (columns, rows int, err error) { return term.GetSize(int(tty.Fd())) }

// WatchWindowSize calls changed after each change of the terminal's size, until stop is called.
func WatchWindowSize(changed func()) (stop func()) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGWINCH)
	go func() {
		for range signals {
			changed()
		}
	}()
	return func() { signal.Stop(signals); close(signals) }
}

// enableRawOutput does nothing, because raw mode applies to both directions of a terminal.
func enableRawOutput() (restore func()) { return func() {} }

func keyboard(tty *os.File) io.Reader { return tty }
