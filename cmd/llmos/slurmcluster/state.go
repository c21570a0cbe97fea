//go:build linux

package slurmcluster

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"llmos/cmd/llmos/cmdutil"
	"llmos/proto/util/ctxtime"
)

// This file defines the state directory of `llmos slurm cluster`.

const lockCheckInterval = 2 * time.Second

// stateDir is the absolute path of a state directory.
type stateDir string

func (d stateDir) path(names ...string) string {
	return filepath.Join(append([]string{string(d)}, names...)...)
}

func (d stateDir) lockDir() string   { return d.path("lock") }
func (d stateDir) clientDir() string { return d.path("client") }
func (d stateDir) sharedDir() string { return d.path("shared") }
func (d stateDir) logStore() string  { return d.path("task-logs") }

// slotDir returns the data directory of the agent in a slot. Slot N runs on the allocation's node N.
func (d stateDir) slotDir(slot int) string { return d.path("nodes", strconv.Itoa(slot)) }

// create creates the directory, and verifies that only this user can access it.
func (d stateDir) create() error {
	unusable := func(err error) error {
		return cmdutil.InvalidInputf("cannot use the state directory: %w", err).Hint("set --state-dir to a new directory on a filesystem that all nodes share")
	}
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return unusable(err)
	}
	info, err := os.Stat(string(d))
	if err != nil {
		return unusable(err)
	}
	if int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return unusable(errors.New(string(d) + " belongs to another user"))
	}
	if info.Mode().Perm()&0o077 != 0 {
		return cmdutil.InvalidInputf("other users can access the state directory %s, which stores the cluster's keys", d).
			Hint("set --state-dir to a new directory, or run: chmod 700 %s", d)
	}
	for _, dir := range []string{d.sharedDir(), d.logStore(), d.path("log"), d.path("retired")} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return unusable(err)
		}
	}
	return nil
}

// openLog starts a new log for a server or an agent, and keeps the log of the previous allocation.
// The file stays open until the process exits.
func (d stateDir) openLog(name string) (*slog.Logger, error) {
	file := d.path("log", name+".log")
	if err := os.Rename(file, file+".1"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	f, err := os.OpenFile(file, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	return slog.New(slog.NewTextHandler(f, nil)), nil
}

// exitOnLockLoss ends the process if another allocation takes the lock before ctx is canceled. An
// orderly stop would write to the other allocation's files.
func (cmds *Commands) exitOnLockLoss(ctx context.Context, lock Lock) {
	for ctxtime.Sleep(ctx, lockCheckInterval) == nil {
		if lock.IsSuperseded() && ctx.Err() == nil {
			cmds.Eprintf("llmos: another allocation has locked the state directory; exiting immediately\n")
			os.Exit(cmds.ExitConflict)
		}
	}
}
