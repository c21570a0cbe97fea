package taskconventions

import "slices"

// IsPythonFunction reports whether command runs a function that the Python SDK submitted. Such a
// task writes its exception to its output file, so the agent stores that file after a failure too.
func IsPythonFunction(command []string) bool {
	return len(command) > 0 && slices.Equal(command[1:], []string{"-m", "llmos._worker"})
}
