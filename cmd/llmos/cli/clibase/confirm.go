package clibase

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// CanPrompt reports whether a user can answer a prompt. terminal is true if the prompt's output is
// a terminal.
func CanPrompt(in io.Reader, terminal bool) bool {
	f, isFile := in.(*os.File)
	return terminal && (!isFile || term.IsTerminal(int(f.Fd())))
}

// PromptToContinue prints the cost of an operation, and reports whether the user accepts that cost.
func PromptToContinue(in io.Reader, out io.Writer, cost string) bool {
	_, _ = fmt.Fprintf(out, "%s.\nContinue? [y/N] ", SanitizeLine(cost))
	line, _ := bufio.NewReader(in).ReadString('\n')
	answer := strings.ToLower(strings.TrimSpace(line))
	return answer == "y" || answer == "yes"
}

// ConflictAt returns the message of err if err is a conflict about a request's field, or else "".
func ConflictAt(err error, field string) string {
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || fault.From(err).Fault.Field != field {
		return ""
	}
	return fault.From(err).Fault.Message
}
