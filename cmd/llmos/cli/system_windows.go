package cli

import (
	"os"
	_ "time/tzdata" // Windows has no time zone database for --time-zone

	"golang.org/x/sys/windows"
)

// prepareProcess makes the console interpret ANSI escape sequences. It disables colors on a console
// that cannot.
func prepareProcess() {
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		console := windows.Handle(f.Fd())
		var mode uint32
		if windows.GetConsoleMode(console, &mode) == nil && windows.SetConsoleMode(console, mode|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) != nil {
			_ = os.Setenv("NO_COLOR", "1")
		}
	}
}

// raiseInterrupt does nothing, because a Windows process cannot end by a signal.
func raiseInterrupt() {}
