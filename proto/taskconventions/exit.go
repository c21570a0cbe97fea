package taskconventions

import (
	"strconv"
	"strings"
)

// ExitReason returns the reason of a task whose program exited with a nonzero code. The text must
// not change: before state version 7, servers use it to recognize the program's own exit code.
func ExitReason(code int) string { return "exit " + strconv.Itoa(code) }

// signalReasonPrefix must not change, because the state machine uses it to build stored text.
const signalReasonPrefix = "ended by signal "

// SignalReason returns the reason of a task that was killed by the named signal, such as SIGKILL.
func SignalReason(name string) string { return signalReasonPrefix + name }

// IsSignalReason reports whether reason is a result of SignalReason with nothing appended.
func IsSignalReason(reason string) bool {
	name, ok := strings.CutPrefix(reason, signalReasonPrefix)
	return ok && !strings.Contains(name, " ")
}
