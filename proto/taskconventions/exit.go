package taskconventions

import "strconv"

// ExitReason returns the reason of a task whose program exited with a nonzero code. The text must
// not change: before state version 7, servers use it to recognize the program's own exit code.
func ExitReason(code int) string { return "exit " + strconv.Itoa(code) }
