package audit

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
)

// journaldTarget is the forwarding target that selects the systemd journal instead of a file.
const journaldTarget = "journald"

// journalSocket is the socket on which systemd-journald receives messages.
const journalSocket = "/run/systemd/journal/socket"

// ValidateForwardTarget returns an error unless to is empty (no forwarding), "journald", or an
// absolute path that is not a directory.
func ValidateForwardTarget(to string) error {
	if to == "" || to == journaldTarget {
		return nil
	}
	if !filepath.IsAbs(to) {
		return fmt.Errorf("invalid audit log destination %.60q: must be an absolute path or %s", to, journaldTarget)
	}
	if info, err := os.Stat(to); err == nil && info.IsDir() {
		return fmt.Errorf("invalid audit log destination %.60q: the path is a directory", to)
	}
	return nil
}

const maxForwardQueue = 1024 // batches of lines waiting to be forwarded

// forwarder copies audit lines to a file or to journald. It runs in a separate goroutine, so that a
// blocked target cannot stall the audit log.
type forwarder struct {
	queue chan []byte
	done  chan struct{}
	write func([]byte) error
	log   *slog.Logger
	lost  *atomic.Uint64
}

func startForwarder(to string, log *slog.Logger, lost *atomic.Uint64) *forwarder {
	s := &forwarder{queue: make(chan []byte, maxForwardQueue), done: make(chan struct{}), log: log, lost: lost}
	s.write = func(lines []byte) error { return appendToFile(to, lines) }
	if to == journaldTarget {
		s.write = func(lines []byte) error { return writeToJournald(journalSocket, lines) }
	}
	go s.run()
	return s
}

func (f *forwarder) run() {
	defer close(f.done)
	failing := false
	for lines := range f.queue {
		err := f.write(lines)
		if err != nil {
			f.lost.Add(countLines(lines))
		}
		if err != nil && !failing {
			f.log.Warn("failed to forward audit log entries; the entries are still in this server's local audit log", "err", err)
		}
		failing = err != nil
	}
}

func (f *forwarder) enqueue(lines []byte) {
	if f == nil {
		return
	}
	select {
	case f.queue <- lines:
	default:
		f.lost.Add(countLines(lines))
	}
}

func (f *forwarder) close() {
	if f == nil {
		return
	}
	close(f.queue)
	select {
	case <-f.done:
	case <-time.After(closeTimeout / 2):
	}
}

// appendToFile appends lines to the named file. The file is reopened for each write, so external
// log rotation needs no signal. A named pipe without a reader causes an error instead of blocking.
func appendToFile(name string, lines []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND|syscall.O_NONBLOCK, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(lines)
	return errors.Join(err, f.Close())
}

// writeToJournald sends each line as one datagram in the native journal protocol.
func writeToJournald(socket string, lines []byte) error {
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("cannot connect to journald: %w", err)
	}
	defer conn.Close()
	for line := range bytes.Lines(lines) {
		message := append([]byte("SYSLOG_IDENTIFIER=llmos-audit\nPRIORITY=5\nMESSAGE="), line...) // line includes the trailing newline
		if _, err := conn.Write(message); err != nil {
			return err
		}
	}
	return nil
}
