package logstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

const (
	segmentsPerLog  = 8         // target number of segments for a log's retained output
	minSegmentBytes = 256 << 10 // minimum uncompressed output per segment
	// Compressed size limit; kept small because each piece rewrites the newest segment in a bucket.
	maxSegmentBytes  = 512 << 10
	minRetainedBytes = 2 << 20 // lower bound on the output retained per task
	maxRetainedBytes = 1 << 30
	maxOpenLogs      = 4096 // limit on cached log states; an evicted state is reloaded on demand
	// Applies on local disk, where one-line logs would never reach the queue's byte limit.
	maxSegmentsPerQueue = 200_000
	segmentNameFormat   = "%016x"
	singleSegmentSuffix = "+whole" // cannot occur in a task ID
)

// replicaStore stores log replicas. Each log consists of segments, which are objects named by the
// offset of their first byte: <node>/<queue>/<task>/<offset>. On local disk, a log that arrives
// complete in its first piece, as is typical for short tasks, is stored without a directory as
// <node>/<queue>/<task>+whole.
//
// A replicaStore is safe for concurrent use.
type replicaStore struct {
	store objstore.Store
	// Directory of a store on local disk, where pieces are appended in place; otherwise empty.
	localDir    string
	maxSegments int // segment limit per queue

	mu   sync.Mutex
	logs map[string]*replicaLog // by key prefix
}

// replicaLog is the cached state of a log that is being appended to.
type replicaLog struct {
	mu             sync.Mutex
	loaded         bool
	segmentOffsets []int64 // start offset of each segment
	endOffset      int64   // offset after the last stored byte
	segmentBytes   int64   // encoded size of the newest segment
	openSegment    []byte  // content of the newest segment; used only for an external store
	ended          bool
}

// newDiskReplicaStore returns a replicaStore in a local directory.
func newDiskReplicaStore(dir string) (*replicaStore, error) {
	store, err := objstore.Open(dir)
	if err != nil {
		return nil, err
	}
	return &replicaStore{store: store, localDir: dir, maxSegments: maxSegmentsPerQueue, logs: map[string]*replicaLog{}}, nil
}

// newExternalReplicaStore returns a replicaStore backed by storage outside the cluster.
func newExternalReplicaStore(store objstore.Store) *replicaStore {
	return &replicaStore{store: store, maxSegments: math.MaxInt, logs: map[string]*replicaLog{}}
}

// logKeyPrefix returns the key prefix of a log's segments. The queue name is encoded as one path
// component.
func logKeyPrefix(node, queue, task string) string {
	return node + "/" + encodeQueueName(queue) + "/" + task + "/"
}

// singleSegmentKey returns the key of a log that arrived complete in one piece.
func singleSegmentKey(at string) string { return strings.TrimSuffix(at, "/") + singleSegmentSuffix }

func encodeQueueName(queue string) string {
	if queue == "" {
		return "default"
	}
	return strings.ReplaceAll(queue, "/", "+")
}

func decodeQueueName(name string) string { return strings.ReplaceAll(name, "+", "/") }

// getOrCreateLog returns the cached state of the log with key prefix at.
func (rs *replicaStore) getOrCreateLog(at string) *replicaLog {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	l := rs.logs[at]
	if l == nil {
		for old := range rs.logs { // evict arbitrary entries; they are reloaded on the next write
			if len(rs.logs) < maxOpenLogs {
				break
			}
			delete(rs.logs, old)
		}
		l = &replicaLog{}
		rs.logs[at] = l
	}
	return l
}

// appendPiece appends a piece to the log of a task on node and returns the log's end offset. A
// piece that does not start at the end offset is ignored.
func (rs *replicaStore) appendPiece(ctx context.Context, node string, p *pb.LogPiece) (int64, error) {
	if len(p.Chunks) > maxPieceBytes || p.After < 0 || p.Next < p.After {
		return 0, fmt.Errorf("invalid log data for task %s: %d bytes for offsets %d to %d", p.TaskId, len(p.Chunks), p.After, p.Next)
	}
	at := logKeyPrefix(node, p.Queue, p.TaskId)
	l := rs.getOrCreateLog(at)
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.loaded {
		if err := rs.loadLogState(ctx, at, l); err != nil {
			return 0, err
		}
	}
	if len(l.segmentOffsets) == 0 && p.After > 0 {
		l.endOffset = p.After // the earlier output was stored here and has been pruned
	}
	if p.After != l.endOffset || l.ended || p.Next == l.endOffset && !p.End {
		return l.endOffset, nil
	}
	if err := rs.writeToSegment(ctx, at, l, p); err != nil {
		l.loaded = false // reload the state before the next write
		return 0, err
	}
	rs.dropOldSegments(ctx, at, l, min(max(p.KeepBytes, minRetainedBytes), maxRetainedBytes))
	if l.ended {
		l.openSegment = nil
		rs.mu.Lock()
		delete(rs.logs, at)
		rs.mu.Unlock()
	}
	return l.endOffset, nil
}

// loadLogState loads the state of a log from the store.
func (rs *replicaStore) loadLogState(ctx context.Context, at string, l *replicaLog) error {
	starts, err := rs.listSegmentOffsets(ctx, at)
	if err != nil {
		return err
	}
	l.loaded, l.segmentOffsets, l.endOffset, l.segmentBytes, l.openSegment, l.ended = true, starts, 0, 0, nil, false
	if len(starts) == 0 {
		return nil
	}
	newest := starts[len(starts)-1]
	data, err := rs.readSegmentBytes(ctx, at, newest)
	if err != nil && !errors.Is(err, objstore.ErrNotFound) {
		return err
	}
	pieces, isSingleSegment := decodeFrames(data)
	l.endOffset, l.segmentBytes = newest, isSingleSegment
	if n := len(pieces); n > 0 {
		l.endOffset, l.ended = pieces[n-1].Next, pieces[n-1].End
	}
	if rs.localDir == "" {
		l.openSegment = data[:isSingleSegment]
	}
	return nil
}

// writeToSegment appends a piece to the newest segment, starting a new segment if necessary.
func (rs *replicaStore) writeToSegment(ctx context.Context, at string, l *replicaLog, p *pb.LogPiece) error {
	add, err := encodeFrame(p)
	if err != nil {
		return err
	}
	perSegment := max(min(max(p.KeepBytes, minRetainedBytes), maxRetainedBytes)/segmentsPerLog, minSegmentBytes)
	n := len(l.segmentOffsets)
	if n == 0 || l.segmentBytes > 0 && (l.segmentBytes+int64(len(add)) > maxSegmentBytes || p.Next-l.segmentOffsets[n-1] > perSegment) {
		l.segmentOffsets, l.segmentBytes, l.openSegment = append(l.segmentOffsets, p.After), 0, nil
	}
	name := at + fmt.Sprintf(segmentNameFormat, l.segmentOffsets[len(l.segmentOffsets)-1])
	if rs.localDir != "" {
		if n == 0 && p.After == 0 && p.End {
			name = singleSegmentKey(at)
		}
		err = rs.writeSegmentFileAt(name, l.segmentBytes, add)
	} else {
		l.openSegment = append(l.openSegment, add...)
		err = rs.store.Put(ctx, name, bytes.NewReader(l.openSegment), int64(len(l.openSegment)))
	}
	if err != nil {
		return fmt.Errorf("cannot store the log replica: %w", err)
	}
	l.segmentBytes, l.endOffset, l.ended = l.segmentBytes+int64(len(add)), p.Next, p.End
	return nil
}

// writeSegmentFileAt writes to a local segment file at the given offset, overwriting any partial
// frame left by a crash.
func (rs *replicaStore) writeSegmentFileAt(name string, at int64, add []byte) error {
	path := filepath.Join(rs.localDir, filepath.FromSlash(name))
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if errors.Is(err, os.ErrNotExist) {
		if err = os.MkdirAll(filepath.Dir(path), 0o700); err == nil {
			f, err = os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
		}
	}
	if err != nil {
		return err
	}
	_, err = f.WriteAt(add, at)
	if err != nil { // remove the partial frame, for example on a full disk
		err = errors.Join(err, f.Truncate(at))
	}
	return errors.Join(err, f.Close())
}

// dropOldSegments deletes a log's oldest segments while at least bound bytes of output remain.
func (rs *replicaStore) dropOldSegments(ctx context.Context, at string, l *replicaLog, bound int64) {
	for len(l.segmentOffsets) > 1 && l.endOffset-l.segmentOffsets[1] >= bound {
		if rs.store.Delete(ctx, at+fmt.Sprintf(segmentNameFormat, l.segmentOffsets[0])) != nil {
			return // retry with the next piece
		}
		l.segmentOffsets = l.segmentOffsets[1:]
	}
}

// listSegmentOffsets returns the start offsets of a log's segments in ascending order.
func (rs *replicaStore) listSegmentOffsets(ctx context.Context, at string) (starts []int64, err error) {
	for info, err := range rs.store.List(ctx, at) {
		if err != nil {
			return nil, err
		}
		if start, err := strconv.ParseInt(strings.TrimPrefix(info.Name, at), 16, 64); err == nil {
			starts = append(starts, start)
		}
	}
	if len(starts) == 0 && rs.localDir != "" && pathExists(filepath.Join(rs.localDir, singleSegmentKey(at))) {
		return []int64{0}, nil
	}
	slices.Sort(starts)
	return starts, nil
}

// readSegmentBytes returns the entire content of a segment.
func (rs *replicaStore) readSegmentBytes(ctx context.Context, at string, start int64) ([]byte, error) {
	r, err := rs.store.Get(ctx, at+fmt.Sprintf(segmentNameFormat, start), 0, -1)
	if start == 0 && rs.localDir != "" && errors.Is(err, objstore.ErrNotFound) {
		r, err = rs.store.Get(ctx, singleSegmentKey(at), 0, -1)
	}
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(r, maxSegmentBytes+2*maxPieceBytes))
	return data, errors.Join(err, r.Close())
}
