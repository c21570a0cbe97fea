package clibase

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
	MaxOutputWidth       = 100 // columns; limits tables on a terminal
	DefaultTerminalWidth = 80  // used if the terminal size is unavailable
	// MinTerminalWidth is the least number of columns that the output assumes.
	MinTerminalWidth = 40
)

// App holds the process environment of the commands: standard streams, environment variables and
// clock. Tests substitute fakes.
type App struct {
	In            io.Reader
	Out           io.Writer    // command results
	ErrOut        io.Writer    // progress, warnings and errors
	guard         *outputGuard // records failed writes; set by run
	OutTTY        bool
	ErrTTY        bool
	TerminalWidth func() int // in columns
	LookupEnv     func(string) (string, bool)
	Getwd         func() (string, error)
	Now           func() time.Time
	Location      *time.Location
	LogTimes      logview.TimeOptions // how to show timestamps in logs
	ClusterFlags  []ClusterFlag       // the flags that suggested commands must repeat
	// BuildCommand returns the top-level command with the given name, or nil.
	BuildCommand func(name string) *cobra.Command

	StopsOnInterrupt bool // set by --stop-on-interrupt
}

// NewApp returns the environment of the running process.
func NewApp() *App {
	return &App{
		In: os.Stdin, Out: filterIfTerminal(os.Stdout), ErrOut: filterIfTerminal(os.Stderr),
		OutTTY: term.IsTerminal(int(os.Stdout.Fd())), ErrTTY: term.IsTerminal(int(os.Stderr.Fd())),
		TerminalWidth: func() int {
			for _, f := range []*os.File{os.Stderr, os.Stdout} {
				if w, _, err := term.GetSize(int(f.Fd())); err == nil && w > 0 {
					return max(w, MinTerminalWidth)
				}
			}
			return DefaultTerminalWidth
		},
		LookupEnv: os.LookupEnv, Getwd: os.Getwd, Now: time.Now, Location: time.Local,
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

// UnfilteredOut returns standard output without the filter of filterIfTerminal.
func (a *App) UnfilteredOut() io.Writer {
	if t, ok := a.guard.stdout.(*logview.SafeTerminal); ok {
		return t.Raw
	}
	return a.Out
}

// Getenv returns the value of an environment variable, or "" if the variable is unset.
func (a *App) Getenv(name string) string {
	v, _ := a.LookupEnv(name)
	return v
}

// Printf prints a message. It adds the user's cluster flags to the commands that the message
// suggests, so one call must print a whole command.
func (a *App) Printf(format string, args ...any) { fmt.Fprintf(a.MessageOut(), format, args...) }

// Eprintf is like Printf for standard error.
func (a *App) Eprintf(format string, args ...any) { fmt.Fprintf(a.MessageErrOut(), format, args...) }

// MessageOut returns the writer of Printf.
func (a *App) MessageOut() io.Writer { return messageWriter{a, a.Out} }

// MessageErrOut returns the writer of Eprintf.
func (a *App) MessageErrOut() io.Writer { return messageWriter{a, a.ErrOut} }

// PrintData prints text unchanged. It is for data, for the text of users, and for
// commands that run on another machine.
func (a *App) PrintData(format string, args ...any) { fmt.Fprintf(a.Out, format, args...) }

// EprintData is like PrintData for standard error.
func (a *App) EprintData(format string, args ...any) { fmt.Fprintf(a.ErrOut, format, args...) }

// Colorizer adds ANSI colors to text when true. Colors are enabled only on a terminal, and are
// disabled by NO_COLOR or TERM=dumb.
type Colorizer bool

// StdoutColorizer returns the Colorizer for standard output.
func (a *App) StdoutColorizer() Colorizer {
	return Colorizer(a.OutTTY && a.Getenv("NO_COLOR") == "" && a.Getenv("TERM") != "dumb")
}

// StderrColorizer returns the Colorizer for standard error.
func (a *App) StderrColorizer() Colorizer {
	return Colorizer(a.ErrTTY && a.Getenv("NO_COLOR") == "" && a.Getenv("TERM") != "dumb")
}

// ANSI SGR codes for colors and styles.
const (
	ColorRed    = "31"
	ColorGreen  = "32"
	ColorYellow = "33"
	colorBlue   = "34"
	StyleFaint  = "2"
	StyleBold   = "1"
)

// Colorize returns text in the color or style with the given ANSI code.
func (c Colorizer) Colorize(code, text string) string {
	if !c || code == "" || text == "" {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// StateColor returns the color for the state of a job, task or node.
func StateColor(state string) string {
	switch strings.TrimSpace(state) {
	case "running", "ready", "live":
		return ColorGreen
	case "failed", "lost":
		return ColorRed
	case "pending", "stopping", "silent", "assigned", "ending", "starting", "unready":
		return ColorYellow
	case "succeeded", "scheduled", "sleeping":
		return colorBlue
	case "cancelled", "stopped", "ended":
		return StyleFaint
	}
	return ""
}

// AbsPath resolves a relative local path against the working directory. An empty path stays empty.
func (a *App) AbsPath(path string) (string, error) {
	if path == "" || filepath.IsAbs(path) {
		return path, nil
	}
	if runtime.GOOS == "windows" { // \dir and C:dir are relative to the state of a drive
		return filepath.Abs(path)
	}
	wd, err := a.Getwd()
	if err != nil {
		return "", InvalidInputf("cannot determine the working directory: %w", err)
	}
	return wd + string(os.PathSeparator) + path, nil
}
