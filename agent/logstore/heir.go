package logstore

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file receives the logs that drained nodes hand over.

// SetHandoverSenders sets the nodes that may hand over logs to this node.
func (r *Replicator) SetHandoverSenders(senders []*pb.LogPeer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.senders = senders
}

// checkHandover returns an error unless the leader has allowed the node senderID to send the pieces.
func (r *Replicator) checkHandover(senderID string, req *pb.KeepLogsRequest) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.IndexFunc(r.senders, func(p *pb.LogPeer) bool { return p.NodeId == senderID })
	if i < 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the leader has not assigned the logs of node %s to node %s", senderID, r.Site.NodeName)
	}
	if !isPathElement(req.OriginNodeId) {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid node ID %s", fault.Quoted(req.OriginNodeId))
	}
	for _, piece := range req.Pieces {
		if !isPathElement(piece.TaskId) || !isPathElement(encodeQueueName(piece.Queue)) || !peerAllowsQueue(r.senders[i], piece.Queue) {
			return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s may not hand over the log of task %s", senderID, fault.Quoted(piece.TaskId))
		}
	}
	return nil
}

func isPathElement(name string) bool {
	return name != "." && filepath.IsLocal(name) && name == filepath.Base(name)
}

// HasInheritedLogs reports whether a drained node has ever handed over a log to this node.
func (r *Replicator) HasInheritedLogs() bool { return r.inherited.Load() }

// loadInheritedFlag finds the logs that a previous agent process has inherited.
func (r *Replicator) loadInheritedFlag() error {
	entries, err := os.ReadDir(filepath.Join(r.Dir, replicasDirName))
	if os.IsNotExist(err) {
		return nil
	}
	r.inherited.Store(slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), inheritedSuffix) }))
	return err
}

func (r *Replicator) noteInherited() {
	if !r.inherited.Swap(true) {
		r.signalChange()
	}
}
