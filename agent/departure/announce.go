package departure

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport/datadir"
)

// This file is the command's side of the exchange.

// PollInterval is how often the progress of a departure is updated and read.
const PollInterval = 100 * time.Millisecond

// ErrCanceled means that the notice was withdrawn during Wait.
var ErrCanceled = errors.New("the departure was canceled")

// Announce passes a notice to the agent that runs in dataDir. An earlier notice stays in effect if
// its deadline comes first and has not passed.
func Announce(dataDir string, n Notice) error {
	dir, err := checkDir(dataDir)
	if err != nil {
		return err
	}
	if !datadir.IsLocked(dataDir) {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no agent is running with data directory %s", dataDir).
			Hint("start the agent, and run the command again")
	}
	if old := readJSON[Notice](dir, noticeFile); old.Deadline.After(n.Announced) && old.Deadline.Before(n.Deadline) {
		return nil
	}
	return writeJSON(dir, noticeFile, n)
}

// Reason returns the reason of the notice in an agent's data directory, or "" if there is no notice.
func Reason(dataDir string) string {
	dir, err := checkDir(dataDir)
	if err != nil {
		return ""
	}
	return readJSON[Notice](dir, noticeFile).Reason
}

// Cancel withdraws the notice, if there is one.
func Cancel(dataDir string) error {
	dir, err := checkDir(dataDir)
	if err != nil {
		return err
	}
	return removeIfExists(dir, noticeFile)
}

// Wait waits until the departure is complete, cannot complete, or has reached its deadline. It
// returns the last progress.
func Wait(ctx context.Context, dataDir string) (Progress, error) {
	dir := filepath.Join(dataDir, dirName)
	for {
		n, p := readJSON[Notice](dir, noticeFile), readJSON[Progress](dir, progressFile)
		if n.Deadline.IsZero() {
			return Progress{}, ErrCanceled
		}
		if p.DeadlineMS != n.Deadline.UnixMilli() {
			p = Progress{}
		}
		if p.isFinal() || time.Now().After(n.Deadline) {
			return p, nil
		}
		if err := ctxtime.Sleep(ctx, PollInterval); err != nil {
			return p, err
		}
	}
}

// checkDir returns the directory for the exchange, or an error if the caller cannot use it.
func checkDir(dataDir string) (string, error) {
	dir := filepath.Join(dataDir, dirName)
	_, err := os.ReadDir(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no agent of this release has run with data directory %s", dataDir).
			Hint("run the command as root, pass the agent's --data-dir, or restart the agent if you have upgraded llmos")
	case errors.Is(err, fs.ErrPermission):
		return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "cannot access the agent's data directory %s", dataDir).
			Hint("run the command as root, or as the user that runs the agent")
	}
	return dir, err
}
