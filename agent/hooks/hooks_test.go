package hooks

import (
	"context"
	"log/slog"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport/datadir"
)

func writeScript(t *testing.T, body string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hook")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+body+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func newManager(t *testing.T, c Config) *Manager {
	t.Helper()
	dir, err := datadir.Open(filepath.Join(t.TempDir(), "data"), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dir.Close() })
	return New(Options{Config: c, NodeName: "gpu-1", DataDir: dir, Log: slog.New(slog.DiscardHandler),
		IsJournaled: func(id string) bool { return id != "lost" }, Report: func([]*pb.HookFailure) {}})
}

func TestFailureMessageHasLastLineOfOutput(t *testing.T) {
	t.Setenv("AGENT_SECRET", "leaked")
	for script, want := range map[string]string{
		`exit 0`: "",
		`exit 3`: "the health check exited with code 3",
		`echo first; echo last >&2; echo; exit 1`:                 "the health check exited with code 1: last",
		`printf '\033[1;31mGPU\t3\033[0m\000 is \377\a'; exit 1`:  "the health check exited with code 1: GPU 3 is \uFFFD",
		`printf '%0300d' 0; exit 1`:                               "the health check exited with code 1: " + strings.Repeat("0", 200) + "...",
		`echo $LLMOS_HOOK $SLURMD_NODENAME $AGENT_SECRET; exit 1`: "the health check exited with code 1: health-check gpu-1",
		`kill -9 $$`: "the health check was killed by signal 9",
		`yes ''`:     "the health check was killed after it printed more than 16 MiB",
	} {
		m := newManager(t, Config{HealthCheck: writeScript(t, script)})
		m.CheckHealth(t.Context())
		if got := m.Failure().GetMessage(); got != want {
			t.Errorf("the script %q failed with %q, want %q", script, got, want)
		}
	}
}

func TestKillReachesChildrenOfHook(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pid")
	m := newManager(t, Config{Prolog: writeScript(t, "sleep 600 & echo $! > "+file+"; wait")})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- m.RunProlog(ctx, Task{ID: "task"}) }()
	var pid int
	wait.NoError(t, func() (err error) {
		text, _ := os.ReadFile(file)
		pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		return err
	})
	cancel()
	if err := <-done; err == nil || m.Failure() != nil {
		t.Errorf("a canceled prolog returned %v and reported %v, want an error and no failure", err, m.Failure())
	}
	wait.For(t, "the hook's child to exit", func() bool {
		stat, err := procfs.ReadStat(pid)
		return err != nil || stat.HasExited()
	})
}

func TestPrologDrainDoublesAndSurvivesRestart(t *testing.T) {
	m := newManager(t, Config{Prolog: writeScript(t, "exit 1")})
	for _, delay := range []time.Duration{minRetryDelay, 2 * minRetryDelay} {
		start := time.Now()
		if err := m.RunProlog(t.Context(), Task{ID: "task"}); err == nil {
			t.Fatal("RunProlog() succeeded")
		}
		m = New(m.Options)
		m.dueRetries(start.Add(delay - time.Millisecond))
		const want = "the node is drained, because the prolog exited with code 1"
		if err := m.RunProlog(t.Context(), Task{ID: "next"}); err == nil || err.Error() != want {
			t.Errorf("RunProlog() during the drain returned %v, want %q", err, want)
		}
		if m.dueRetries(time.Now().Add(delay)); m.Failure() != nil {
			t.Errorf("the failure %v lasts longer than %s", m.Failure(), delay)
		}
	}
}

func TestOnlyAnotherJobDoublesPrologDrain(t *testing.T) {
	m := newManager(t, Config{Prolog: writeScript(t, "exit 1")})
	var got []int
	for _, key := range []string{"a", "a", "b", "a", "c"} {
		if err := m.RunProlog(t.Context(), Task{ID: "task", Context: &pb.HookContext{JobKey: key}}); err == nil {
			t.Fatal("RunProlog() succeeded")
		}
		m = New(m.Options)
		m.dueRetries(time.Now().Add(maxRetryDelay))
		got = append(got, m.failures.PrologCount)
	}
	if want := []int{1, 1, 2, 2, 3}; !slices.Equal(got, want) {
		t.Errorf("the failure counts are %v, want %v", got, want)
	}
}

func TestEpilogIsRetriedWithItsEnvironmentAfterRestart(t *testing.T) {
	fixed := filepath.Join(t.TempDir(), "fixed")
	m := newManager(t, Config{Epilog: writeScript(t, `echo $JOB $LLMOS_EXIT_CODE; test -e `+fixed+` -a "$JOB $LLMOS_EXIT_CODE" = "train 7"`)})
	if err := m.RunProlog(t.Context(), Task{ID: "parked", Env: []string{"JOB=train"}}); err != nil {
		t.Fatal(err)
	}
	m.TransferEpilog("parked", "task", "")
	m = New(m.Options)
	m.RunEpilog(t.Context(), "task", exec.Exit{Code: 7}, func() {})
	if got, want := m.Failure().GetMessage(), "the epilog exited with code 1: train 7"; got != want {
		t.Fatalf("the failure is %q, want %q", got, want)
	}
	if err := os.WriteFile(fixed, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if m = New(m.Options); m.Failure() == nil {
		t.Fatal("the restart ended the failure")
	}
	go m.Run(t.Context())
	wait.For(t, "the retry to succeed", func() bool { return m.Failure() == nil })
	if len(New(m.Options).epilogs) > 0 {
		t.Error("the epilog is pending after it succeeded")
	}
}

func TestEpilogOfLostTaskDrainsNode(t *testing.T) {
	m := newManager(t, Config{Epilog: writeScript(t, "true")})
	if err := m.RunProlog(t.Context(), Task{ID: "lost"}); err != nil {
		t.Fatal(err)
	}
	m = New(m.Options)
	if due, _ := m.dueRetries(time.Now().Add(minRetryDelay)); len(due) != 1 || m.Failure().GetHook() != pb.Hook_HOOK_EPILOG {
		t.Errorf("the due epilogs are %q and the failure is %v, want one epilog and its failure", due, m.Failure())
	}
}

func TestRestartKillsHookOfCrashedAgent(t *testing.T) {
	m := newManager(t, Config{Epilog: "/bin/true"})
	cmd := osexec.CommandContext(t.Context(), "sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	m.recordRunning(cmd.Process.Pid)
	New(m.Options)
	if err := cmd.Wait(); err == nil {
		t.Error("the hook was not killed")
	}
}

func TestFailureOverLimitAdmitsOtherJobs(t *testing.T) {
	m := newManager(t, Config{Prolog: writeScript(t, `test -z "$BAD"`)})
	run := func(job string, env []string, overLimit ...string) error {
		return m.RunProlog(t.Context(), Task{ID: job + ".r0", Env: env, Context: &pb.HookContext{JobKey: job, OverLimit: overLimit}})
	}
	if run("a", []string{"BAD=1"}) == nil || run("b", nil) == nil {
		t.Fatal("the node accepted a task before the servers had judged the failure")
	}
	if err := run("b", nil, "a"); err != nil {
		t.Fatalf("the node rejected a task although the failure is over the limit: %v", err)
	}
	if run("c", []string{"BAD=1"}, "a") == nil || run("b", nil, "a") == nil {
		t.Error("the failure of a second job did not stop the node")
	}
	if all := New(m.Options).reported; len(all) != 2 || all[0].JobKey != "a" || all[1].TaskId != "c.r0" {
		t.Errorf("after a restart, the node reports %v, want the failures of a and c", all)
	}
}

func TestPrologFailureOfEarlierReleaseStillDrains(t *testing.T) {
	m := newManager(t, Config{Prolog: "/bin/true"})
	stored := map[string]any{"prolog": "no scratch", "prolog_until": time.Now().Add(time.Minute)}
	if err := m.DataDir.WriteJSON(filepath.Join(dirName, failuresFile), stored); err != nil {
		t.Fatal(err)
	}
	if got := New(m.Options).Failure().GetMessage(); got != "no scratch" {
		t.Errorf("the failure is %q, want the stored failure", got)
	}
}

func TestTasksOfAttemptShareHooks(t *testing.T) {
	const prolog, epilog = "prolog \n", "epilog 0\n"
	// A step names a task by its attempt and its rank.
	for name, test := range map[string]struct{ steps, want string }{
		"restart":         {"start:a0 start:a1 restart end:a0 restart end:a0 start:a2 end:a1 end:a2", prolog + epilog},
		"last task":       {"start:a0 start:a1 end:a0", prolog},
		"late task":       {"expect:a0 expect:a1 start:a0 end:a0 start:a1 end:a1", prolog + epilog},
		"unstarted task":  {"expect:a0 expect:a1 start:a0 end:a0 end:a1", prolog + epilog},
		"first failure":   {"start:a0 start:a1 fail:a0 restart end:a1", prolog + "epilog 7\n"},
		"next attempt":    {"start:a0 end:a0 start:b0 end:b0", prolog + epilog + prolog + epilog},
		"reused process":  {"start:a0 start:a1 reuse:a0 end:a1 restart start:b1 end:b0 end:b1", prolog + epilog},
		"reuse after new": {"start:a0 start:b1 reuse:a0 end:b1 end:b0", prolog + prolog + epilog},
	} {
		log := filepath.Join(t.TempDir(), "log")
		script := writeScript(t, `echo "$LLMOS_HOOK $LLMOS_EXIT_CODE" >> `+log)
		m := newManager(t, Config{Prolog: script, Epilog: script, PerJob: true})
		for step := range strings.FieldsSeq(test.steps) {
			switch verb, id, _ := strings.Cut(step, ":"); verb {
			case "expect":
				m.ExpectTask(id, id[:1])
			case "start":
				if err := m.RunProlog(t.Context(), Task{ID: id, Attempt: id[:1]}); err != nil {
					t.Fatal(err)
				}
			case "end":
				m.RunEpilog(t.Context(), id, exec.Exit{State: exec.Succeeded}, func() {})
			case "fail":
				m.RunEpilog(t.Context(), id, exec.Exit{State: exec.Failed, Code: 7}, func() {})
			case "reuse":
				m.TransferEpilog(id, "b"+id[1:], "b")
			case "restart":
				m = New(m.Options)
			}
		}
		if got, _ := os.ReadFile(log); string(got) != test.want {
			t.Errorf("%s: the hooks ran as %q, want %q", name, got, test.want)
		}
	}
}

func TestInterruptedSharedPrologIsFollowedByEpilog(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	script := writeScript(t, `echo $LLMOS_HOOK >> `+log+`; test $(wc -l < `+log+`) -gt 1 || sleep 600`)
	m := newManager(t, Config{Prolog: script, Epilog: script, PerJob: true})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 2)
	for _, id := range []string{"r0", "r1"} {
		m.ExpectTask(id, "a")
		go func() { done <- m.RunProlog(ctx, Task{ID: id, Attempt: "a"}) }()
	}
	wait.For(t, "the prolog to start", func() bool {
		text, _ := os.ReadFile(log)
		return len(text) > 0
	})
	cancel()
	if first, second := <-done, <-done; first == nil || second == nil {
		t.Fatal("a task started without the prolog")
	}
	m = New(m.Options)
	for _, id := range []string{"r0", "r1"} {
		m.RunEpilog(t.Context(), id, exec.Exit{State: exec.Stopped}, func() {})
	}
	for _, id := range []string{"r0", "r1"} {
		if err := m.RunProlog(t.Context(), Task{ID: id, Attempt: "a"}); err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := os.ReadFile(log); string(got) != "prolog\nepilog\nprolog\n" {
		t.Errorf("the hooks ran as %q, want an epilog between two prologs", got)
	}
}
