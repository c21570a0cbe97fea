package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"llmos/cmd/llmos/cli/clibase"
)

// newInterruptContext returns a context that is canceled by the first SIGINT or SIGTERM. A second
// signal ends the process immediately.
func newInterruptContext() context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() {
		first := <-signals
		cancel(signalError{first})
		<-signals
		exitProcess(ctx, clibase.ExitInterrupted)
	}()
	return ctx
}

// exitProcess ends the process with the given code. If SIGINT interrupted the command, the process
// ends by that signal instead. A shell reports code 130 in both cases, but continues its script
// after a normal exit.
func exitProcess(ctx context.Context, code int) {
	var cause signalError
	// The kernel does not apply the default action of a signal to process 1.
	if code == clibase.ExitInterrupted && errors.As(context.Cause(ctx), &cause) && cause.Signal == os.Interrupt && os.Getpid() != 1 {
		signal.Reset(os.Interrupt)
		raiseInterrupt()
	}
	os.Exit(code)
}

// signalError is the cancellation cause of a context that was canceled by a signal.
type signalError struct{ Signal os.Signal }

func (e signalError) Error() string { return "stopped by signal: " + e.Signal.String() }
