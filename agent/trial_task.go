package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/hostcheck"
	"llmos/agent/ncclplugin"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
)

// trialTimeout limits the trial task, including its preparation.
const trialTimeout = time.Minute

// trialScript writes a file into each directory of a task. Its exit code is trialExitBase plus the
// index in trialDirs of the first directory that it cannot use.
const (
	trialScript = `code=100
for dir in "$HOME" "$TMPDIR" ${LLMOS_JOB_DIR:+"$LLMOS_JOB_DIR"}; do
  echo ok >"$dir/trial" && rm "$dir/trial" || exit $code
  code=$((code + 1))
done`
	trialExitBase = 100
)

var trialDirs = []string{"HOME in --data-dir", "TMPDIR in --data-dir", "LLMOS_JOB_DIR in --shared-dir"}

// runTrial runs the trial task. If that task succeeds and loadsPlugin is set, a second task loads
// NCCL's network plugin.
func runTrial(ctx context.Context, cfg Config, loadsPlugin bool) *hostcheck.Trial {
	if cfg.Executable == "" {
		var err error
		if cfg.Executable, err = os.Executable(); err != nil {
			return &hostcheck.Trial{Err: err}
		}
	}
	trial := &hostcheck.Trial{}
	_, trial.Err = runTrialTask(ctx, cfg, "/bin/sh", "-c", trialScript)
	if trial.Err == nil && loadsPlugin {
		trial.Plugin, trial.PluginErr = loadPluginInTask(ctx, cfg)
	}
	return trial
}

// loadPluginInTask returns the name of the NCCL network plugin that a task can load.
func loadPluginInTask(ctx context.Context, cfg Config) (string, error) {
	output, err := runTrialTask(ctx, cfg, cfg.Executable, ncclplugin.Subcommand)
	output = strings.TrimSpace(output)
	result := output[strings.LastIndexByte(output, '\n')+1:] // the plugin may print earlier lines
	switch {
	case err == nil:
		return result, nil
	case result != "":
		return "", errors.New(result)
	default:
		return "", err
	}
}

// runTrialTask runs command in a task with the agent's settings. It returns the task's standard
// output, and an error unless the task succeeds. It uses a temporary directory on the data
// directory's path, so an agent can be running.
func runTrialTask(ctx context.Context, cfg Config, command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	type result struct {
		output string
		err    error
	}
	done := make(chan result, 1)
	go func() {
		output, err := runTrialInTempDir(cfg, command)
		done <- result{output, err}
	}()
	select {
	case r := <-done:
		return r.output, r.err
	case <-ctx.Done():
		return "", fmt.Errorf("the task did not finish within %s", trialTimeout)
	}
}

func runTrialInTempDir(cfg Config, command []string) (string, error) {
	dir, err := makeTrialDir(cfg.DataDir)
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	name := "check-" + strings.ToLower(rand.Text())
	site := newBaseSite(cfg, name, dir)
	if site.NodeName == "" {
		site.NodeName, _ = os.Hostname()
	}
	if err := os.Mkdir(site.TasksDir, 0o711); err != nil {
		return "", err
	}
	driver := exec.NewDriver(exec.DriverConfig{Self: cfg.Executable, Args: []string{"shim"}, NodeID: name, Log: slog.New(slog.DiscardHandler)})
	defer driver.Close()
	a := &pb.Assignment{
		Task:     &pb.Task{Id: name + ".e1.r0", JobId: name, Epoch: 1},
		Attempt:  &pb.Attempt{WorldSize: 1},
		Role:     &pb.RoleSpec{Command: command},
		Standing: &pb.Standing{Confined: cfg.TaskUser != ""},
	}
	defer site.RemoveEmptyJobDir(a)
	err = runToExit(site, driver, a)
	return readStdout(site.TaskDir(a.Task.Id)), err
}

// readStdout returns the readable part of the standard output of the task in dir.
func readStdout(dir string) string {
	reader := tasklog.NewReader(dir, 0)
	defer func() { _ = reader.Close() }()
	var output strings.Builder
	for {
		chunk, ok, err := reader.Next()
		if err != nil || !ok {
			return output.String()
		}
		if !chunk.Stderr {
			output.Write(chunk.Data)
		}
	}
}

// makeTrialDir creates a directory in dataDir, or in the nearest ancestor that exists.
func makeTrialDir(dataDir string) (string, error) {
	dataDir, err := filepath.Abs(dataDir)
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(dataDir, ".llmos-check-")
	if errors.Is(err, os.ErrNotExist) && dataDir != "/" {
		return makeTrialDir(filepath.Dir(dataDir))
	}
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o711)
}

func runToExit(site taskenv.Site, driver *exec.Driver, a *pb.Assignment) error {
	spec, err := site.Prepare(a, 1)
	if err != nil {
		return err
	}
	handle, err := driver.StartTask(site.TaskDir(a.Task.Id), spec)
	if err != nil {
		return err
	}
	defer handle.Detach()
	for status := range handle.Updates() {
		switch exit := status.Exit; {
		case exit == nil:
		case exit.State == exec.Succeeded:
			return nil
		case exit.Code >= trialExitBase && exit.Code < trialExitBase+len(trialDirs):
			return fmt.Errorf("user %s cannot write to %s", site.DefaultUserName(), trialDirs[exit.Code-trialExitBase])
		default:
			return errors.New(exit.Reason)
		}
	}
	return handle.Err()
}
