package logstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/agent/exec"
	"llmos/agent/exec/tasklog"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport"
	"llmos/transport/datadir"
	"llmos/transport/objstore"
)

const (
	replicasDirName   = "logs"     // replicas of other nodes' logs
	shippingDirName   = "shipping" // one record per local log that is not fully replicated
	externalStoreName = "outside:" // replica name of the external store; cannot be a node ID
	shipInterval      = time.Second
	// Longer, because each poll of a growing log writes an object.
	externalShipInterval = 3 * time.Second
	pruneInterval        = time.Minute
	// Mean interval; every agent prunes the whole external store.
	externalPruneInterval = 10 * time.Minute
	diskCheckInterval     = 2 * time.Second // time between checks for low disk space
)

// ReplicatorOptions configures a Replicator.
type ReplicatorOptions struct {
	Dir   string // the agent's data directory
	Site  taskenv.Site
	Creds *transport.Credentials // authenticates this node to other nodes
	// External store for this node's logs; if nil, other nodes hold the replicas.
	Store objstore.Store
	// Deletes the logs of this node's ended tasks.
	PruneTaskDirs func(rules *pb.LogRules, bytesToFree int64)
	// Returns how many bytes of old logs to delete to relieve disk pressure.
	BytesToFree func() int64
	Log         *slog.Logger
}

// Replicator copies the logs of this node's tasks to other nodes or to an external store, and
// stores replicas of other nodes' logs. It is safe for concurrent use. A nil *Replicator copies
// nothing.
type Replicator struct {
	ReplicatorOptions
	shippingDir string
	local       *replicaStore
	external    *replicaStore // nil if no external store is configured
	shipper     *logShipper
	rules       atomic.Pointer[pb.LogRules] // nil until the servers send the rules
	inherited   atomic.Bool
	deletions   recentDeletions
	changed     chan struct{} // see Changed

	mu           sync.Mutex
	addrs        map[string]string // replica addresses, by node ID
	senders      []*pb.LogPeer     // the drained nodes that may hand over logs
	unreplicated int               // how often a task had no replicas since the last complete handover
}

// shippingRecord is the persistent state that lets a restarted agent continue replicating a log.
type shippingRecord struct {
	Log      taskLog           `json:"log"`
	Replicas map[string]string `json:"keepers"` // replica addresses, by node ID
}

// NewReplicator returns a Replicator. Run resumes any replication that the previous agent process
// left unfinished.
func NewReplicator(o ReplicatorOptions) (*Replicator, error) {
	l := &Replicator{ReplicatorOptions: o, shippingDir: filepath.Join(o.Dir, shippingDirName), addrs: map[string]string{}, changed: make(chan struct{}, 1)}
	l.loadUnreplicated()
	var err error
	if l.local, err = newDiskReplicaStore(filepath.Join(o.Dir, replicasDirName)); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(l.shippingDir, 0o700); err != nil {
		return nil, datadir.UnusableError(o.Dir, err)
	}
	if err := l.loadInheritedFlag(); err != nil {
		return nil, datadir.UnusableError(o.Dir, err)
	}
	interval := shipInterval
	if o.Store != nil {
		l.external, interval = newExternalReplicaStore(o.Store), externalShipInterval
	}
	l.shipper = newLogShipper(l.dialReplica, l.retireShippingRecord, interval, o.Log)
	return l, l.resumeShipping()
}

// resumeShipping schedules the logs that the previous agent process had not finished replicating.
func (r *Replicator) resumeShipping() error {
	entries, err := os.ReadDir(r.shippingDir)
	if err != nil {
		return datadir.UnusableError(r.shippingDir, err)
	}
	for _, e := range entries {
		data, err := os.ReadFile(filepath.Join(r.shippingDir, e.Name()))
		var s shippingRecord
		if err == nil {
			err = json.Unmarshal(data, &s)
		}
		// A host crash can leave the record empty. It is rewritten if the task is still running.
		if err != nil {
			r.Log.Warn("failed to resume the replication of a task log", "task", e.Name(), "error", err)
			_ = os.Remove(filepath.Join(r.shippingDir, e.Name()))
			continue
		}
		r.startShipping(s)
	}
	return nil
}

func (r *Replicator) startShipping(s shippingRecord) {
	names := slices.Sorted(maps.Keys(s.Replicas))
	r.mu.Lock()
	maps.Copy(r.addrs, s.Replicas)
	r.mu.Unlock()
	r.shipper.setReplicas(s.Log, names)
}

// ReplicateTaskLogs starts or updates the replication of a task's output log, and of its usage log
// if that exists, to the replicas in a.
func (r *Replicator) ReplicateTaskLogs(a *pb.Assignment) {
	if r == nil {
		return
	}
	id := a.GetTask().GetId()
	keep := a.GetRole().GetLogMaxBytes()
	if keep <= 0 {
		keep = tasklog.DefaultMaxBytes
	}
	replicas := map[string]string{}
	for _, k := range a.GetLogKeepers() {
		replicas[k.GetNodeId()] = k.GetAddr()
	}
	if r.external != nil {
		replicas = map[string]string{externalStoreName: ""}
	}
	if len(replicas) == 0 {
		r.noteUnreplicated()
		return
	}
	dir := r.Site.RecordDir(id)
	r.recordAndShipLog(shippingRecord{Log: taskLog{TaskID: id, Queue: a.GetQueue(), Dir: dir, KeepBytes: keep}, Replicas: replicas})
	if use := tasklog.UsageDir(dir); pathExists(use) {
		r.recordAndShipLog(shippingRecord{Log: taskLog{TaskID: id + taskconventions.UsageLogSuffix, Queue: a.GetQueue(), Dir: use, Task: dir, KeepBytes: keep}, Replicas: replicas})
	}
}

func pathExists(dir string) bool {
	_, err := os.Stat(dir)
	return err == nil
}

// recordAndShipLog saves a shipping record and starts replicating the log.
func (r *Replicator) recordAndShipLog(s shippingRecord) {
	data, err := json.Marshal(s)
	if err == nil {
		err = r.writeShippingRecord(s.Log, data)
	}
	if err != nil {
		r.Log.Warn("failed to save log replication state; replication of this log will not resume after an agent restart", "task", s.Log.TaskID, "error", err)
	}
	r.startShipping(s)
}

// writeShippingRecord writes a log's shipping record. It creates the file in the task directory and
// renames it, so that a partial record is never visible. Creating a file is also faster there; see
// datadir.SpreadSubdirs.
func (r *Replicator) writeShippingRecord(of taskLog, data []byte) error {
	tmpPath, path := filepath.Join(of.taskDir(), shippingDirName), filepath.Join(r.shippingDir, of.TaskID)
	if os.WriteFile(tmpPath, data, 0o600) == nil && os.Rename(tmpPath, path) == nil {
		return nil
	}
	return os.WriteFile(path, data, 0o600) // the task directories may be on a different file system
}

// FlushTaskLogs schedules the rest of a task's logs to be sent promptly.
func (r *Replicator) FlushTaskLogs(taskID string) {
	if r != nil {
		r.shipper.flushTask(taskID)
	}
}

// retireShippingRecord moves the record of a fully replicated log into the task's directory, where a
// handover finds the log's replicas.
func (r *Replicator) retireShippingRecord(taskID string) {
	path := filepath.Join(r.shippingDir, taskID)
	if os.Rename(path, filepath.Join(r.Site.RecordDir(taskID), exec.ShippedFile)) != nil {
		_ = os.Remove(path) // a usage log has no directory of that name
	}
}

// Changed returns a channel that is signaled when HasInheritedLogs or HasUnreplicatedLogs becomes true.
func (r *Replicator) Changed() <-chan struct{} { return r.changed }

func (r *Replicator) signalChange() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// SetRetentionRules sets the log retention rules. A nil value is ignored.
func (r *Replicator) SetRetentionRules(rules *pb.LogRules) {
	if r != nil && rules != nil {
		kept := proto.CloneOf(rules)
		kept.DeletedJobs = nil
		r.rules.Store(kept)
		r.deletions.add(rules.DeletedJobs, time.Now())
	}
}

// Run replicates and prunes logs until ctx is canceled.
func (r *Replicator) Run(ctx context.Context) {
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { r.shipper.run(ctx) })
	nextExternalPrune := time.Now().Add(externalPruneInterval)
	nextPrune, stillFull := time.Now().Add(pruneInterval), false
	var applied *pb.LogRules // the rules of the last prune
	tick := time.NewTicker(diskCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		rules := r.rules.Load()
		if rules == nil {
			continue // delete nothing until the retention rules are known
		}
		hasNewRules := r.deletions.takeChange() || !proto.Equal(rules, applied)
		applied = rules
		if !hasNewRules && time.Now().Before(nextPrune) && (stillFull || r.BytesToFree() == 0) {
			continue
		}
		rules = proto.CloneOf(rules)
		rules.DeletedJobs = r.deletions.list(time.Now())
		stillFull, nextPrune = r.pruneLocalLogs(ctx, rules), time.Now().Add(pruneInterval)
		if r.external != nil && time.Now().After(nextExternalPrune) {
			nextExternalPrune = time.Now().Add(rand.N(2 * externalPruneInterval))
			if _, err := r.external.prune(ctx, rules, time.Now(), 0); err != nil && ctx.Err() == nil {
				r.Log.Warn("failed to delete expired logs from external storage", "error", err)
			}
		}
	}
}

// pruneLocalLogs deletes old logs from the local disk. Replicas go first, because other nodes also
// have those logs. stillFull reports that pruning did not reduce the disk pressure, which means
// that other data is filling the disk.
func (r *Replicator) pruneLocalLogs(ctx context.Context, rules *pb.LogRules) (stillFull bool) {
	bytesToFree := r.BytesToFree()
	deleted, err := r.local.prune(ctx, rules, time.Now(), bytesToFree)
	if err != nil && ctx.Err() == nil {
		r.Log.Warn("failed to delete old log replicas", "error", err)
	}
	if deleted > 0 {
		r.Log.Info("old log replicas deleted", "segments", deleted, "short_of_disk", bytesToFree > 0)
	}
	r.PruneTaskDirs(rules, r.BytesToFree())
	return bytesToFree > 0 && r.BytesToFree() >= bytesToFree
}

// dialReplica connects to the named replica.
func (r *Replicator) dialReplica(name string) (replicaConn, error) {
	if name == externalStoreName {
		return &externalStoreConn{r.external, r.Site.NodeID}, nil
	}
	r.mu.Lock()
	addr := r.addrs[name]
	r.mu.Unlock()
	// Verifies the peer's node ID.
	conn, err := transport.NewGRPCMemberClient(addr, r.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, name)
	if err != nil {
		return nil, fmt.Errorf("cannot connect to %s: %w", addr, err)
	}
	return &peerConn{conn}, nil
}

// externalStoreConn is a replicaConn that writes to the external store.
type externalStoreConn struct {
	store  *replicaStore
	nodeID string
}

// AppendPieces implements replicaConn by writing the pieces in order.
func (s *externalStoreConn) AppendPieces(ctx context.Context, pieces []*pb.LogPiece) (kept []int64, err error) {
	for _, p := range pieces {
		next, err := s.store.appendPiece(ctx, s.nodeID, p)
		if err != nil {
			return nil, err
		}
		kept = append(kept, next)
	}
	return kept, nil
}

func (s *externalStoreConn) Close() error { return nil }

// errAckCountMismatch indicates that a replica did not return one offset per piece.
var errAckCountMismatch = errors.New("the log replica node acknowledged a different number of log pieces than were sent")
