// Package cmdutil holds the process environment, errors and argument checks that the client commands
// share with other commands, such as the daemons.
package cmdutil

import (
	"fmt"
	"io"

	"llmos/cmd/llmos/credentials"
)

// ContextEnvVar selects the context of a command that has no --context flag.
const ContextEnvVar = "LLMOS_CONTEXT"

// Process is the environment in which a command runs. The CLI records failed writes to the streams,
// so the print methods return no error.
type Process struct {
	In          io.Reader
	Out, ErrOut io.Writer
	// MessageOut and MessageErrOut add the user's cluster flags to suggested commands.
	MessageOut, MessageErrOut io.Writer

	Getenv func(name string) string
	// AbsPath resolves a path against the working directory. An empty path stays empty.
	AbsPath func(path string) (string, error)
	// Version returns the version of the binary.
	Version func() string
	// ListContexts returns the contexts of the directory that a --client-dir flag selects.
	ListContexts func(clientDirFlag string) (*credentials.Contexts, error)
}

// Printf prints a message to standard output.
func (p *Process) Printf(format string, args ...any) {
	_, _ = fmt.Fprintf(p.MessageOut, format, args...)
}

// Eprintf prints a message to standard error.
func (p *Process) Eprintf(format string, args ...any) {
	_, _ = fmt.Fprintf(p.MessageErrOut, format, args...)
}

// PrintData prints unchanged text to standard output.
func (p *Process) PrintData(format string, args ...any) {
	_, _ = fmt.Fprintf(p.Out, format, args...)
}

// EprintData prints unchanged text to standard error.
func (p *Process) EprintData(format string, args ...any) {
	_, _ = fmt.Fprintf(p.ErrOut, format, args...)
}
