package container

import (
	"strings"
	"sync"
)

// When Apptainer fails to run the program, Apptainer exits with apptainerFailureCode and the last
// line of stderr starts with apptainerFatalPrefix.
const (
	apptainerFailureCode = 255
	apptainerFatalPrefix = "FATAL:"
)

// ApptainerStderr keeps the end of a task's stderr, to extract Apptainer's own fatal error. It is
// safe for concurrent use.
type ApptainerStderr struct {
	mu   sync.Mutex
	tail outputTail
}

// Write records the next chunk of stderr. It never fails.
func (s *ApptainerStderr) Write(piece []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tail.Write(piece)
}

// FatalError returns Apptainer's fatal error if the exit code and stderr indicate that Apptainer
// itself failed, and otherwise "".
func (s *ApptainerStderr) FatalError(code int) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	lines := strings.Split(strings.TrimSpace(s.tail.String()), "\n")
	if code != apptainerFailureCode || !strings.HasPrefix(lines[len(lines)-1], apptainerFatalPrefix) {
		return ""
	}
	return s.tail.lastLine()
}

// LastLine returns the last line of stderr.
func (s *ApptainerStderr) LastLine() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tail.lastLine()
}
