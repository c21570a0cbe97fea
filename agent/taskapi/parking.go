package taskapi

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"llmos/agent/exec"
	"llmos/proto/util/atomicfile"
)

// This file implements the protocol between the agent and a program whose process is parked when
// another rank of its gang is lost (on_failure: replace). The program watches for the end of its
// attempt, leaves the attempt, and waits for the environment variables of its next task. DESIGN.md
// describes the full sequence.
//
// Package reconcile decides when to park, and package agent starts and stops the processes.

// peerLossGracePeriod is how long to wait for the end of the attempt after a program reports that
// it lost its peers. The delay lets the lost rank be recorded as the cause instead of the first
// rank that noticed. After the delay the task fails, because if a whole host is lost, no other
// report reaches the servers.
const peerLossGracePeriod = 300 * time.Millisecond

// nextAttemptEnvFile holds the environment variables for inherited processes until they join the
// new task. It is in the new task's record directory.
const nextAttemptEnvFile = "next.json"

// errParkingRejected indicates that the process will not be parked and should exit normally.
var errParkingRejected = errors.New("the process cannot be reused by the next attempt")

// ParkingRegistry holds the parking slots of the node's tasks. It is safe for concurrent use.
// Register and Unregister do nothing on a nil registry.
type ParkingRegistry struct{ slots sync.Map }

// Register creates the slot for a task. joinTimeout is how long inherited processes have to join
// the task.
func (r *ParkingRegistry) Register(id, recordDir string, joinTimeout time.Duration) *ParkingSlot {
	if r == nil {
		return nil
	}
	s := &ParkingSlot{id: id, recordDir: recordDir, joinTimeout: joinTimeout, attemptEnded: newLatch(), rejected: newLatch(), transferred: newLatch(), envReady: newLatch(), joined: newLatch(),
		parkRequests: make(chan exec.Exit, 1), joinTimedOut: make(chan struct{})}
	r.slots.Store(id, s)
	return s
}

// Lookup returns a task's slot, or nil if it has none.
func (r *ParkingRegistry) Lookup(id string) *ParkingSlot {
	slot, _ := r.slots.Load(id)
	s, _ := slot.(*ParkingSlot)
	return s
}

// Unregister removes a task's slot.
func (r *ParkingRegistry) Unregister(id string) {
	if r != nil {
		r.slots.Delete(id)
	}
}

// latch is a one-time signal that goroutines can wait for.
type latch struct {
	done chan struct{}
	once sync.Once
}

func newLatch() *latch { return &latch{done: make(chan struct{})} }
func (l *latch) set()  { l.once.Do(func() { close(l.done) }) }

func (l *latch) isSet() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// ParkingSlot holds the parking state of one task. It is safe for concurrent use. A task that
// cannot be parked has a nil slot, whose channels never become ready.
type ParkingSlot struct {
	id, recordDir string
	joinTimeout   time.Duration

	attemptEnded, rejected, transferred, envReady *latch
	watchers                                      atomic.Int32
	joined                                        *latch // set once the program has identified itself as this task
	leaveOnce                                     sync.Once
	parkRequests                                  chan exec.Exit
	joinTimedOut                                  chan struct{}

	startedMS int64 // accessed only by the goroutine that calls TranslateStatus
}

// WaitForAttemptEnd blocks until the attempt that taskID belongs to ends. If the slot now holds a
// different task, that attempt has already ended and the call returns immediately.
func (s *ParkingSlot) WaitForAttemptEnd(ctx context.Context, taskID string) error {
	if taskID != s.id {
		return nil
	}
	s.watchers.Add(1)
	defer s.watchers.Add(-1)
	s.markJoined()
	select {
	case <-s.attemptEnded.done:
		return nil
	case <-s.rejected.done:
		return errParkingRejected
	case <-ctx.Done():
		return ctx.Err()
	}
}

// markJoined records that the program has joined this task.
func (s *ParkingSlot) markJoined() {
	if !s.joined.isSet() {
		s.joined.set()
		_ = os.Remove(filepath.Join(s.recordDir, nextAttemptEnvFile))
	}
}

// Joined returns a channel that is closed when the program first calls the parking API as this
// task.
func (s *ParkingSlot) Joined() <-chan struct{} {
	if s == nil {
		return nil
	}
	return s.joined.done
}

// WaitForNextAttempt blocks until the program, which has left the attempt of taskID, has a new
// task, and returns that task's environment variables. reason is the error that the program
// encountered. Only the new task's slot returns variables. On the old task's slot, the call ends
// when the socket closes, and the program retries.
func (s *ParkingSlot) WaitForNextAttempt(ctx context.Context, taskID, reason string) (variables map[string]string, err error) {
	given := s.envReady.done
	if taskID == s.id {
		given = nil
		s.watchers.Add(1)
		defer s.watchers.Add(-1)
		s.markJoined()
		s.leaveOnce.Do(func() { go s.emitParkExit(reason) })
	}
	select {
	case <-given:
	case <-s.rejected.done:
		return nil, errParkingRejected
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	text, err := os.ReadFile(filepath.Join(s.recordDir, nextAttemptEnvFile))
	if err != nil { // another process of the task has already joined
		return nil, errParkingRejected
	}
	return variables, json.Unmarshal(text, &variables)
}

// emitParkExit sends the exit of a task whose program has left its attempt to ParkRequests.
func (s *ParkingSlot) emitParkExit(reason string) {
	timer := time.NewTimer(peerLossGracePeriod)
	defer timer.Stop()
	select {
	case <-s.rejected.done:
	case <-s.attemptEnded.done:
		s.parkRequests <- exec.Exit{State: exec.Stopped, Reason: "the task's process keeps running and will join the job's next attempt"}
	case <-timer.C:
		s.parkRequests <- exec.Exit{State: exec.Failed, Code: 1, Reason: "lost the connection to the other ranks: " + reason}
	}
}

// HasWatcher reports whether the program is in a call that waits on this slot, so that
// NotifyAttemptEnded takes effect.
func (s *ParkingSlot) HasWatcher() bool { return s != nil && s.watchers.Load() > 0 }

// NotifyAttemptEnded notifies the program that its attempt has ended.
func (s *ParkingSlot) NotifyAttemptEnded() { s.attemptEnded.set() }

// RejectParking notifies the program that it will not be parked.
func (s *ParkingSlot) RejectParking() {
	if s != nil {
		s.rejected.set()
	}
}

// ParkRequests returns a channel that receives the task's exit once its program has left the
// attempt and is waiting.
func (s *ParkingSlot) ParkRequests() <-chan exec.Exit {
	if s == nil {
		return nil
	}
	return s.parkRequests
}

// RecordParkedExit writes the exit record of a task whose processes are still running.
func (s *ParkingSlot) RecordParkedExit(end exec.Exit, now time.Time) (exec.Exit, error) {
	end.TaskID, end.StartedMS, end.EndedMS = s.id, s.startedMS, now.UnixMilli()
	return end, exec.WriteExit(s.recordDir, end)
}

// LoadParkedExit returns the exit that RecordParkedExit wrote, possibly in a previous agent
// process, or nil if there is none.
func (s *ParkingSlot) LoadParkedExit() *exec.Exit {
	if s == nil {
		return nil
	}
	end, _ := exec.ReadExit(s.recordDir)
	return end
}

// MarkTransferred records that another task has inherited the processes.
func (s *ParkingSlot) MarkTransferred() { s.transferred.set() }

// WaitWhileParked blocks until the parked processes exit or are transferred, or ctx is canceled. It
// reports whether they exited.
func (s *ParkingSlot) WaitWhileParked(ctx context.Context, h *exec.Handle) (gone bool) {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-s.transferred.done:
			return false
		case status, open := <-h.Updates():
			if !open || status.Exit != nil {
				return true
			}
		}
	}
}

// WriteNextAttemptEnv saves the environment variables (NAME=value) that inherited processes receive
// when they join this task.
func (s *ParkingSlot) WriteNextAttemptEnv(env []string) error {
	variables := map[string]string{}
	for _, v := range env {
		name, value, _ := strings.Cut(v, "=")
		variables[name] = value
	}
	text, err := json.Marshal(variables)
	if err != nil {
		return err
	}
	path := filepath.Join(s.recordDir, nextAttemptEnvFile)
	return atomicfile.WriteUnsynced(path, text, 0o600)
}

func (s *ParkingSlot) hasNextAttemptEnv() bool {
	_, err := os.Stat(filepath.Join(s.recordDir, nextAttemptEnvFile))
	return err == nil
}

// TranslateStatus converts a shim's status to the status of this task. Inherited processes count as
// ready, like a held task, until the shim switches to this task. The program then receives its new
// environment. ok is false if that environment is missing because an agent exited while preparing
// the task.
func (s *ParkingSlot) TranslateStatus(status exec.Status, inherited bool) (seen exec.Status, ok bool) {
	if s == nil {
		return status, true
	}
	if inherited && status.RecordDir != s.recordDir {
		status = exec.Status{Ready: true, Exit: status.Exit}
	} else if status.Identity != nil {
		s.startedMS = status.Identity.StartedMS
	}
	if inherited && status.Exit != nil {
		end := *status.Exit
		// Otherwise the task started and ended while the agent was down.
		if s.startedMS > 0 || s.hasNextAttemptEnv() {
			end.StartedMS = s.startedMS
		}
		end.TaskID, status.Exit = s.id, &end
	}
	if inherited && status.Identity != nil && !s.envReady.isSet() && s.hasNextAttemptEnv() {
		s.envReady.set()
		time.AfterFunc(s.joinTimeout, func() {
			if !s.joined.isSet() {
				close(s.joinTimedOut)
			}
		})
	}
	return status, !inherited || status.Identity != nil || status.Exit != nil || s.hasNextAttemptEnv()
}

// JoinTimedOut returns a channel that is closed if inherited processes do not join the task in
// time. It returns nil after RejectParking.
func (s *ParkingSlot) JoinTimedOut() <-chan struct{} {
	if s == nil || s.rejected.isSet() {
		return nil
	}
	return s.joinTimedOut
}
