package logstore

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport"
)

// This file sends the logs of a drained node to an heir, unless a node in service has them. The logs
// are those of the node's own tasks, and the replicas that the node stores for other nodes. A node that
// is not drained sends only its own logs that never had a copy.

// inheritedSuffix follows the ID of the task's node in the key of a log that was handed over. Such a
// log therefore never changes a replica that the task's node has sent.
const inheritedSuffix = "+inherited"

// A pieceSource calls send for the pieces of one log, starting at an offset.
type pieceSource func(ctx context.Context, offset int64, send func(*pb.LogPiece) error) error

// handover is one pass over the logs of a drained node.
type handover struct {
	*Replicator
	order     *pb.LogHandover
	dial      func(heir *pb.LogPeer) (heirConn, error)
	conns     map[string]heirConn // by node ID; nil after a failure
	remaining int32
}

// heirConn is a connection to an heir.
type heirConn interface {
	// AppendInherited sends a piece of a log from the node origin, and returns the log's end offset.
	AppendInherited(ctx context.Context, origin string, piece *pb.LogPiece) (int64, error)
	Close() error
}

// HandOver sends the logs that no node in service has, and returns the number of logs that no heir
// has accepted. The tasks of a drained node must have ended.
func (r *Replicator) HandOver(ctx context.Context, order *pb.LogHandover) (remaining int32, err error) {
	return r.handOver(ctx, order, func(heir *pb.LogPeer) (heirConn, error) {
		conn, err := transport.NewGRPCMemberClient(heir.Addr, r.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, heir.NodeId)
		if err != nil {
			return nil, err
		}
		return &peerConn{conn}, nil
	})
}

func (r *Replicator) handOver(ctx context.Context, order *pb.LogHandover, dial func(*pb.LogPeer) (heirConn, error)) (int32, error) {
	h := &handover{Replicator: r, order: order, dial: dial, conns: map[string]heirConn{}}
	defer func() {
		for id := range h.conns {
			h.giveUp(id)
		}
	}()
	unreplicated := r.unreplicatedCount()
	if err := h.sendOwnLogs(ctx); err != nil {
		return 0, err
	}
	if h.remaining == 0 && ctx.Err() == nil {
		r.clearUnreplicated(unreplicated)
	}
	if !h.isDrained() {
		return h.remaining, ctx.Err()
	}
	if err := h.sendReplicas(ctx); err != nil {
		return 0, err
	}
	return h.remaining, ctx.Err()
}

func (h *handover) isDrained() bool { return h.order.DrainSinceMs != 0 }

func (h *handover) isInService(nodeID string) bool {
	_, found := slices.BinarySearch(h.order.InService, nodeID)
	return found
}

func (h *handover) sendOwnLogs(ctx context.Context) error {
	entries, err := os.ReadDir(h.Site.TasksDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		id := e.Name()
		if !e.IsDir() || strings.HasSuffix(id, exec.ReusedDirSuffix) || h.isReplicated(id) {
			continue
		}
		if !h.sendOwnLog(ctx, id) {
			h.remaining++
		}
	}
	return nil
}

// sendOwnLog sends the logs of a task on this node, and reports whether nothing remains to be sent.
func (h *handover) sendOwnLog(ctx context.Context, id string) bool {
	dir := h.Site.RecordDir(id)
	queue, err := os.ReadFile(filepath.Join(dir, queueFile))
	hasExited := exec.HasExited(dir)
	switch {
	case h.external != nil: // the shipper continues until the store has the log
		return false
	case !h.isDrained() && (err != nil || !hasExited): // the task has not been retired yet
		return false
	case !hasExited:
		return true
	}
	log := taskLog{TaskID: id, Queue: string(queue), Dir: dir, KeepBytes: maxRetainedBytes}
	heir := h.send(ctx, h.Site.NodeID, log.Queue, ownPieces(log))
	if heir == nil {
		return tasklog.DiskUsage(dir) == 0
	}
	if usage := tasklog.UsageDir(dir); pathExists(usage) {
		h.send(ctx, h.Site.NodeID, log.Queue, ownPieces(taskLog{TaskID: id + taskconventions.UsageLogSuffix, Queue: log.Queue, Dir: usage, Task: dir, KeepBytes: maxRetainedBytes}))
	}
	// Without the record, the next pass only offers the log again.
	record, _ := json.Marshal(shippingRecord{Log: log, Replicas: map[string]string{heir.NodeId: heir.Addr}})
	_ = os.WriteFile(filepath.Join(dir, exec.ShippedFile), record, 0o600)
	return true
}

// isReplicated reports whether the external store or a node in service has the whole log of a task.
// On a node that is not drained, any replica counts.
func (h *handover) isReplicated(taskID string) bool {
	isShipping := pathExists(filepath.Join(h.shippingDir, taskID))
	if h.external != nil {
		return !isShipping
	}
	var record shippingRecord
	data, err := os.ReadFile(filepath.Join(h.Site.RecordDir(taskID), exec.ShippedFile))
	if !h.isDrained() {
		return isShipping || err == nil
	}
	if err != nil || json.Unmarshal(data, &record) != nil {
		return false
	}
	for nodeID := range record.Replicas {
		if h.isInService(nodeID) {
			return true
		}
	}
	return false
}

// sendReplicas sends the replicas of the nodes that are not in service.
func (h *handover) sendReplicas(ctx context.Context) error {
	var previous readPosition
	for info, err := range h.local.store.List(ctx, "") {
		if err != nil {
			return err
		}
		parts := strings.Split(info.Name, "/")
		if len(parts) < 3 {
			continue
		}
		log := readPosition{Node: parts[0], Queue: decodeQueueName(parts[1]), Task: strings.TrimSuffix(parts[2], singleSegmentSuffix)}
		origin := strings.TrimSuffix(log.Node, inheritedSuffix)
		if log == previous || h.isInService(origin) {
			continue
		}
		previous = log
		if h.send(ctx, origin, log.Queue, h.local.pieces(log)) == nil && !strings.HasSuffix(log.Task, taskconventions.UsageLogSuffix) {
			h.remaining++
		}
	}
	return nil
}

// send sends one log to the first heir that accepts it, and returns that heir or nil.
func (h *handover) send(ctx context.Context, origin, queue string, source pieceSource) *pb.LogPeer {
	for _, heir := range h.order.Heirs {
		conn, known := h.conns[heir.NodeId]
		if known && conn == nil || !peerAllowsQueue(heir, queue) || ctx.Err() != nil {
			continue
		}
		var err error
		if !known {
			conn, err = h.dial(heir)
			h.conns[heir.NodeId] = conn
		}
		if err == nil {
			err = copyLog(ctx, conn, origin, source)
		}
		if err == nil {
			return heir
		}
		h.Log.Info("failed to hand over a task log", "heir", heir.NodeId, "error", err)
		if !errors.Is(err, errUnreadableLog) {
			h.giveUp(heir.NodeId)
		}
	}
	return nil
}

// giveUp stops using an heir for the rest of the pass.
func (h *handover) giveUp(nodeID string) {
	if conn := h.conns[nodeID]; conn != nil {
		_ = conn.Close()
	}
	h.conns[nodeID] = nil
}

// peerAllowsQueue reports whether a node may have the logs of a queue. See Node.queues.
func peerAllowsQueue(peer *pb.LogPeer, queue string) bool {
	path := decodeQueueName(encodeQueueName(queue)) + "/" // as the queue is stored
	return len(peer.Queues) == 0 || slices.ContainsFunc(peer.Queues, func(allowed string) bool { return strings.HasPrefix(path, allowed+"/") })
}

var (
	errOffsetDiffers = errors.New("the heir expects another offset of the log")
	errUnreadableLog = errors.New("cannot read the log")
)

// maxOffsetCorrections limits how often copyLog continues at an offset that the heir has reported.
const maxOffsetCorrections = 8

// copyLog sends the part of a log that the heir lacks.
func copyLog(ctx context.Context, conn heirConn, origin string, source pieceSource) error {
	var offset int64
	for range maxOffsetCorrections {
		var sendErr error
		err := source(ctx, offset, func(piece *pb.LogPiece) error {
			ctx, cancel := context.WithTimeout(ctx, shipRequestTimeout)
			defer cancel()
			offset, sendErr = conn.AppendInherited(ctx, origin, piece)
			if sendErr == nil && offset != piece.Next {
				sendErr = errOffsetDiffers
			}
			return sendErr
		})
		switch {
		case err == nil:
			return nil
		case sendErr == nil:
			return errors.Join(errUnreadableLog, err)
		case !errors.Is(sendErr, errOffsetDiffers):
			return sendErr
		}
	}
	return errOffsetDiffers
}

// ownPieces returns the source for the log of an ended task on this node.
func ownPieces(log taskLog) pieceSource {
	return func(_ context.Context, offset int64, send func(*pb.LogPiece) error) error {
		cursor := &logCursor{log: log, ackedOffset: offset}
		defer cursor.close()
		for {
			piece, _, err := cursor.readNextPiece()
			if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errOutputLost) {
				return nil
			}
			if piece == nil {
				return err
			}
			if err := send(piece); err != nil || piece.End {
				return err
			}
			cursor.ackedOffset = piece.Next
		}
	}
}

// pieces returns the source for a stored replica.
func (rs *replicaStore) pieces(log readPosition) pieceSource {
	return func(ctx context.Context, offset int64, send func(*pb.LogPiece) error) error {
		var chunks []*pb.LogChunk
		size := 0
		flush := func(end bool) (err error) {
			piece := &pb.LogPiece{TaskId: log.Task, Queue: log.Queue, After: offset, Next: offset, End: end, KeepBytes: maxRetainedBytes}
			if len(chunks) > 0 {
				last := chunks[len(chunks)-1]
				piece.Next = last.Offset + int64(len(last.Data))
				piece.TimeMs = last.TimeMs
			}
			if piece.Chunks, err = compressChunks(chunks); err != nil {
				return err
			}
			chunks, size = nil, 0
			offset = piece.Next
			return send(piece)
		}
		log.Offset = offset
		_, ended, err := rs.readLog(ctx, log, func(chunk *pb.LogChunk) error {
			chunks = append(chunks, chunk)
			if size += len(chunk.Data); size < maxReadBytesPerLog {
				return nil
			}
			return flush(false)
		})
		if err != nil || len(chunks) == 0 && !ended {
			return err
		}
		return flush(ended)
	}
}
