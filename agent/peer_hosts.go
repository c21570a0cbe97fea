package agent

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec/starterror"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
)

// This file passes Assignment.peer_hosts to the shims, so that a task with a network policy reaches
// the current hosts of its job, the job's services and the job's spares.

// peerHostsRetryDelay is the delay before a failed update is repeated.
const peerHostsRetryDelay = 5 * time.Second

// writePeerHosts records the peers with which a task starts. A name that does not resolve is left to
// updatePeerHosts.
func (s *taskStart) writePeerHosts(context.Context) error {
	if s.assignment.PeerHosts == nil {
		return nil
	}
	err := taskenv.WritePeerHosts(s.site.TaskDir(s.taskID()), s.assignment.PeerHosts)
	if err == nil || errors.Is(err, taskenv.ErrUnresolvedPeer) {
		return nil
	}
	return starterror.Wrap(starterror.Node, false, err)
}

// writeAttemptHosts gives inherited processes the allowed hosts of their new attempt.
func (s *taskStart) writeAttemptHosts(context.Context) error {
	if s.assignment.PeerHosts == nil {
		return nil
	}
	if err := s.site.WriteAttemptHosts(s.assignment); err != nil {
		return starterror.Wrap(starterror.Node, false, err)
	}
	return nil
}

// peerHostsState tracks the list that a task's shim has.
type peerHostsState struct {
	sent   *pb.PeerHosts // nil if the shim's list is unknown or incomplete
	update chan struct{} // closed once the list is sent; nil if no update is in progress
}

func (s peerHostsState) isUpdating() bool { return s.update != nil }

// waitForUpdate waits until the update that was in progress when s was copied has written its list.
func (s peerHostsState) waitForUpdate() {
	if s.isUpdating() {
		<-s.update
	}
}

// initialPeerHosts returns the state of a task that is about to start. Only an empty list is certain
// to be complete after writePeerHosts.
func initialPeerHosts(a *pb.Assignment) peerHostsState {
	if len(a.PeerHosts.GetHosts()) > 0 {
		return peerHostsState{}
	}
	return peerHostsState{sent: a.PeerHosts}
}

// updatePeerHosts starts an update for each task whose peers have changed. An update runs in the
// background, because a DNS lookup can block. Each task has at most one update in progress.
func (sup *supervisor) updatePeerHosts(ctx context.Context) {
	for id, t := range sup.tasks {
		// A task that started without the field is unrestricted, or its shim cannot reload the list.
		if t.assignment.PeerHosts == nil || t.handle == nil || t.peerHosts.isUpdating() {
			continue
		}
		peers := sup.desired[id].GetPeerHosts()
		if peers == nil || proto.Equal(peers, t.peerHosts.sent) {
			continue
		}
		update := make(chan struct{})
		t.peerHosts = peerHostsState{sent: peers, update: update}
		dir := sup.site.TaskDir(id)
		handle := t.handle
		sup.work.Go(func() {
			err := taskenv.WritePeerHosts(dir, peers)
			handle.ReloadAllowedHosts()
			close(update)
			sup.post(peerHostsSentEvent{t})
			if err == nil {
				return
			}
			sup.log.Warn("failed to update the hosts that a task may reach; retrying", "task", id, "error", err)
			if ctxtime.Sleep(ctx, peerHostsRetryDelay) == nil {
				sup.post(peerHostsRetryEvent{t, peers})
			}
		})
	}
}

// peerHostsSentEvent ends an update.
type peerHostsSentEvent struct{ task *task }

func (e peerHostsSentEvent) apply(*supervisor) { e.task.peerHosts.update = nil }

// peerHostsRetryEvent repeats a failed update, unless the update has been superseded.
type peerHostsRetryEvent struct {
	task  *task
	peers *pb.PeerHosts
}

func (e peerHostsRetryEvent) apply(*supervisor) {
	if e.task.peerHosts.sent == e.peers {
		e.task.peerHosts.sent = nil
	}
}
