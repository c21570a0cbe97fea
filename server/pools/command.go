package pools

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/scriptoutput"
)

// This file runs an operator's commands.

// outputWait is how long the output of a command is read after the command has exited. A process that the
// command has left running may keep the pipe open.
const outputWait = time.Second

var errTooMuchOutput = fmt.Errorf("printed more than %d MiB", scriptoutput.MaxBytes>>20)

// FindProgram returns the path of a pool's program. Only programs in dir may run, so that the API
// cannot start arbitrary programs on a server.
func FindProgram(dir, name string) (string, error) {
	path, err := filepath.Abs(filepath.Join(dir, name))
	if err == nil && dir != "" && filepath.Base(path) == name {
		if _, err = exec.LookPath(path); err == nil {
			return path, nil
		}
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the leader has no executable file %s in its --pool-commands directory %s", fault.Quoted(name), dir).
		Hint("install the program in that directory on every server")
}

// runCommand runs a command with the server's environment plus env. An error includes the last line of
// the output, without secret.
func runCommand(ctx context.Context, dir string, command, env []string, secret string, timeout time.Duration) error {
	path, err := FindProgram(dir, command[0])
	if err != nil {
		return errors.New("did not start: " + fault.From(err).Fault.Message)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(timeout, func() { cancel(fmt.Errorf("did not finish within %s", timeout)) }).Stop()
	cmd := exec.CommandContext(ctx, path, command[1:]...)
	// An agent that the command starts must not inherit the server's settings.
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "LLMOS_") || strings.HasPrefix(v, "NOTIFY_SOCKET=")
	}), env...)
	output := &scriptoutput.Tail{OnOverflow: func() { cancel(errTooMuchOutput) }}
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = filepath.Dir(path), output, output, outputWait
	killGroupOnCancel(cmd)
	err = cmd.Run()
	switch {
	case cmd.ProcessState == nil:
		return fmt.Errorf("did not start: %w", err)
	case cmd.ProcessState.Success():
		return nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	default:
		err = fmt.Errorf("failed with %w", err)
	}
	text := output.String()
	if secret != "" {
		text = strings.ReplaceAll(text, secret, "[token]")
	}
	if line := scriptoutput.LastLine(text); line != "" {
		return fmt.Errorf("%w: %s", err, line)
	}
	return err
}
