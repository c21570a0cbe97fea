package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"llmos/server/logview"
)

const (
	maxOutputWidth       = 100 // columns; limits tables on a terminal
	defaultTerminalWidth = 80  // used if the terminal size is unavailable
	minTerminalWidth     = 40
)

// app holds the process environment of the commands: standard streams, environment variables and
// clock. Tests substitute fakes.
type app struct {
	in            io.Reader
	out           io.Writer    // command results
	errOut        io.Writer    // progress, warnings and errors
	guard         *outputGuard // records failed writes; set by run
	outTTY        bool
	errTTY        bool
	terminalWidth func() int // in columns
	lookupEnv     func(string) (string, bool)
	getwd         func() (string, error)
	now           func() time.Time
	location      *time.Location
	logTimes      logview.TimeOptions // how to show timestamps in logs
	clusterFlags  []clusterFlag       // the flags that suggested commands must repeat
	// buildCommand returns the top-level command with the given name, or nil.
	buildCommand func(name string) *cobra.Command

	downloads        *downloadResult // see reportDownloadsAs; nil prints each path at once
	stopsOnInterrupt bool            // set by --stop-on-interrupt
}

func newApp() *app {
	return &app{
		in: os.Stdin, out: filterIfTerminal(os.Stdout), errOut: filterIfTerminal(os.Stderr),
		outTTY: term.IsTerminal(int(os.Stdout.Fd())), errTTY: term.IsTerminal(int(os.Stderr.Fd())),
		terminalWidth: func() int {
			for _, f := range []*os.File{os.Stderr, os.Stdout} {
				if w, _, err := term.GetSize(int(f.Fd())); err == nil && w > 0 {
					return max(w, minTerminalWidth)
				}
			}
			return defaultTerminalWidth
		},
		lookupEnv: os.LookupEnv, getwd: os.Getwd, now: time.Now, location: time.Local,
	}
}

// filterIfTerminal removes dangerous escape sequences from the output to f if f is a terminal. Most
// commands can print text that another user wrote, such as a log line or the reason of a failure.
func filterIfTerminal(f *os.File) io.Writer {
	if term.IsTerminal(int(f.Fd())) {
		return &logview.SafeTerminal{Raw: f}
	}
	return f
}

// unfilteredOut returns standard output without the filter of filterIfTerminal.
func (a *app) unfilteredOut() io.Writer {
	if t, ok := a.guard.stdout.(*logview.SafeTerminal); ok {
		return t.Raw
	}
	return a.out
}

// getenv returns the value of an environment variable, or "" if the variable is unset.
func (a *app) getenv(name string) string {
	v, _ := a.lookupEnv(name)
	return v
}

// printf and eprintf print a message. They add the user's cluster flags to the commands that the message
// suggests, so one call must print a whole command.
func (a *app) printf(format string, args ...any)  { fmt.Fprintf(a.messageOut(), format, args...) }
func (a *app) eprintf(format string, args ...any) { fmt.Fprintf(a.messageErrOut(), format, args...) }

// messageOut and messageErrOut return the writers of printf and eprintf.
func (a *app) messageOut() io.Writer    { return messageWriter{a, a.out} }
func (a *app) messageErrOut() io.Writer { return messageWriter{a, a.errOut} }

// printData and eprintData print text unchanged. They are for data, for the text of users, and for
// commands that run on another machine.
func (a *app) printData(format string, args ...any)  { fmt.Fprintf(a.out, format, args...) }
func (a *app) eprintData(format string, args ...any) { fmt.Fprintf(a.errOut, format, args...) }

// colorizer adds ANSI colors to text when true. Colors are enabled only on a terminal, and are
// disabled by NO_COLOR or TERM=dumb.
type colorizer bool

func (a *app) stdoutColorizer() colorizer {
	return colorizer(a.outTTY && a.getenv("NO_COLOR") == "" && a.getenv("TERM") != "dumb")
}
func (a *app) stderrColorizer() colorizer {
	return colorizer(a.errTTY && a.getenv("NO_COLOR") == "" && a.getenv("TERM") != "dumb")
}

// ANSI SGR codes for colors and styles.
const (
	colorRed    = "31"
	colorGreen  = "32"
	colorYellow = "33"
	colorBlue   = "34"
	styleFaint  = "2"
	styleBold   = "1"
)

func (c colorizer) colorize(code, text string) string {
	if !c || code == "" || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// stateColor returns the color for the state of a job, task or node.
func stateColor(state string) string {
	switch strings.TrimSpace(state) {
	case "running", "ready", "live":
		return colorGreen
	case "failed", "lost":
		return colorRed
	case "pending", "stopping", "silent", "assigned", "ending", "starting", "unready":
		return colorYellow
	case "succeeded", "scheduled", "sleeping":
		return colorBlue
	case "cancelled", "stopped", "ended":
		return styleFaint
	}
	return ""
}

// absPath resolves a relative local path against the working directory. An empty path stays empty.
func (a *app) absPath(path string) (string, error) {
	if path == "" || filepath.IsAbs(path) {
		return path, nil
	}
	if runtime.GOOS == "windows" { // \dir and C:dir are relative to the state of a drive
		return filepath.Abs(path)
	}
	wd, err := a.getwd()
	if err != nil {
		return "", invalidInputf("cannot determine the working directory: %w", err)
	}
	return wd + string(os.PathSeparator) + path, nil
}
