package content

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sort"
	"sync"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/content/taskdir"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/datadir"
	"llmos/transport/swarm"
)

const (
	minFetchRetryDelay = time.Second // initial backoff after a failed replica fetch
	maxFetchRetryDelay = time.Minute
	// Time between checks that evict unpinned content when the disk is low.
	storeTrimInterval = 10 * time.Second
)

// ManagerOptions configures a Manager.
type ManagerOptions struct {
	Dir         string                 // directory of the disk store
	MemoryDir   string                 // tmpfs for the memory tier; defaults to /dev/shm
	Site        taskenv.Site           // the node's task settings
	Creds       *transport.Credentials // authenticates this node to other nodes
	LinkBytes   int64                  // bytes per second sent to each other node; 0 means no limit
	TransferIPs []netip.Addr           // further addresses of this node for large transfers
	// Queues a report for the servers; acknowledgments arrive through MarkAcked.
	Report func(*pb.CheckpointReport)
	// Overrides how content is fetched; nil uses the Fetcher.
	Fetch func(context.Context, FetchRequest) error
	Log   *slog.Logger

	// The remaining fields replace the node's environment in tests. Each field can be nil.

	// Now replaces the clock.
	Now func() time.Time
	// ViewFiles converts the times of task files to the clock of Now.
	ViewFiles func(chunk.Root) chunk.Root
	// Locate replaces the request to the leader for the nodes that have the content d.
	Locate func(ctx context.Context, d chunk.Digest, name string) (*pb.Route, error)
	// Dial replaces the connections on which the node reads single chunks.
	Dial func(context.Context, swarm.Source, *pb.SignedTicket) (PeerConn, error)
	// ReadTimeout returns how long the next read of a chunk retries while no holder responds.
	ReadTimeout func() time.Duration
}

// Manager stores a node's checkpoints and artifacts. It keeps the content that local tasks produce
// until the servers have recorded it, and holds the replicas that the servers assign to the node. A
// Manager is safe for concurrent use.
type Manager struct {
	*contentReporter
	dir          string
	tiers        *tieredStore
	quarantine   *checkpoint.Quarantine
	site         taskenv.Site
	swarm        *swarm.Swarm
	Fetcher      *Fetcher
	fetchContent func(context.Context, FetchRequest) error // see ManagerOptions.Fetch
	now          func() time.Time
	viewFiles    func(chunk.Root) chunk.Root // see ManagerOptions.ViewFiles

	sources *chunkSources
	copies  *extractedCopies

	roundReaders   digestUsers   // the reads and fetches of round parts
	wakeRoundParts chan struct{} // signaled when there may be round parts to fetch

	repairMu sync.Mutex // orders the report of a damaged copy before the report of its repair

	mu sync.Mutex
	// Latest holdings list from the servers; nil until the first arrives.
	wanted        map[checkpoint.Key]*pb.Holding
	treeRetention []*pb.TreeRetention                // from the latest holdings list
	pins          map[checkpoint.Digest]int          // reference counts of content that is being staged
	diskOnlyJobs  map[string]bool                    // jobs whose checkpoints did not fit in memory on this node
	retry         map[checkpoint.Digest]fetchBackoff // backoff state of failed replica fetches
	wakeFetch     chan struct{}                      // signaled when there may be replicas to fetch
	wakeFlush     chan struct{}                      // signaled when there may be checkpoints to flush to disk
	newHoldings   chan struct{}                      // see HoldingsChanged
}

// fetchBackoff holds the next retry time and the number of consecutive failures of a fetch.
type fetchBackoff struct {
	until    time.Time
	failures int
}

// NewManager opens the store and queues reports for its content, because the previous agent process
// may have exited before its reports were recorded.
func NewManager(o ManagerOptions) (*Manager, error) {
	store, err := checkpoint.OpenStore(o.Dir)
	if err != nil {
		return nil, datadir.UnusableError(o.Dir, err)
	}
	quarantine, err := checkpoint.OpenQuarantine(store)
	if err != nil {
		return nil, datadir.UnusableError(o.Dir, err)
	}
	removePartialDownloads(o.Dir)
	tiers := &tieredStore{disk: store, memory: checkpoint.OpenMemoryTier(filepath.Join(o.Dir, taskdir.MemoryLinkName), o.MemoryDir), memoryTargets: map[*memoryTarget]bool{}}
	reporter := newContentReporter(store, tiers.memory, o.Report, o.Log)
	exchange := swarm.New(swarm.Config{Creds: o.Creds, Store: tiers, Log: o.Log, PeerBytesPerSecond: o.LinkBytes, StripeIPs: o.TransferIPs,
		OnCorrupt: func(d chunk.Digest, err error) { reporter.ReportCorrupt(d, err.Error()) }})
	fetcher := newFetcher(exchange, tiers, o.Log)
	fetchContent := o.Fetch
	if fetchContent == nil {
		fetchContent = fetcher.fetch
	}
	v := &Manager{contentReporter: reporter, dir: o.Dir, tiers: tiers, quarantine: quarantine, site: o.Site, swarm: exchange, Fetcher: fetcher, fetchContent: fetchContent, now: time.Now,
		copies:       newExtractedCopies(filepath.Join(filepath.Dir(o.Site.TasksDir), "environments")),
		diskOnlyJobs: map[string]bool{}, pins: map[checkpoint.Digest]int{}, retry: map[checkpoint.Digest]fetchBackoff{},
		wakeFetch: make(chan struct{}, 1), wakeFlush: make(chan struct{}, 1), newHoldings: make(chan struct{}, 1)}
	if o.Now != nil {
		v.now = o.Now
	}
	v.viewFiles = o.ViewFiles
	v.wakeRoundParts = make(chan struct{}, 1)
	v.sources = v.newChunkSources(o)
	for _, ref := range store.Refs() {
		// A task output is stored and reported again by package save if it was not recorded.
		if isTaskOutput(ref.Key) {
			store.RemoveRefKeepContent(ref.Key)
			continue
		}
		v.ReportStored(ref)
	}
	for _, ref := range v.memory.Refs() {
		if !v.isOnDisk(ref) {
			v.ReportStored(ref)
		}
	}
	return v, nil
}

// newChunkSources returns the node's chunkSources, with the replacements that o sets.
func (mgr *Manager) newChunkSources(o ManagerOptions) *chunkSources {
	all := &chunkSources{locate: o.Locate, openLocal: mgr.tiers.Open, onCorrupt: mgr.ReportCorrupt, timeout: o.ReadTimeout}
	all.pool.dial = o.Dial
	if all.locate == nil {
		all.locate = mgr.Fetcher.locate
	}
	if all.timeout == nil {
		all.timeout = func() time.Duration { return chunkReadTimeout }
	}
	if all.pool.dial == nil {
		all.pool.dial = func(ctx context.Context, source swarm.Source, ticket *pb.SignedTicket) (PeerConn, error) {
			return mgr.swarm.OpenReader(ctx, source, ticket)
		}
	}
	return all
}

// Site returns the node's task settings.
func (mgr *Manager) Site() taskenv.Site { return mgr.site }

// Memory returns the node's memory tier.
func (mgr *Manager) Memory() *checkpoint.MemoryTier { return mgr.memory }

// Log returns the Manager's logger.
func (mgr *Manager) Log() *slog.Logger { return mgr.log }

// Now returns the time on the Manager's clock.
func (mgr *Manager) Now() time.Time { return mgr.now() }

// Task returns the directories of a task on this node.
func (mgr *Manager) Task(a *pb.Assignment) taskdir.Task {
	return taskdir.Task{Site: mgr.site, Memory: mgr.memory, Assignment: a, ViewFiles: mgr.viewFiles}
}

// Run fetches, flushes and evicts content until ctx is canceled.
func (mgr *Manager) Run(ctx context.Context) {
	var work sync.WaitGroup
	work.Go(func() { mgr.runFetchLoop(ctx) })
	work.Go(func() { mgr.runRoundPartLoop(ctx) })
	work.Go(func() { mgr.runTrimLoop(ctx) })
	work.Go(func() { mgr.runScrubLoop(ctx) })
	work.Go(func() { mgr.runRepairLoop(ctx) })
	work.Go(func() { mgr.flushMemoryTier(ctx) })
	work.Wait()
	mgr.memory.Close()
}

// ServePeers serves content to other nodes until ctx is canceled or the listener fails.
func (mgr *Manager) ServePeers(ctx context.Context, l net.Listener) error {
	return mgr.swarm.Serve(ctx, l)
}

// runTrimLoop periodically deletes expired content, and evicts unpinned content if tasks need the
// disk space.
func (mgr *Manager) runTrimLoop(ctx context.Context) {
	for ctxtime.Sleep(ctx, storeTrimInterval) == nil {
		mgr.expireQuarantine()
		mgr.TrimSources(time.Now())
		mgr.copies.evict(mgr.copies.idleBudget(), mgr.hasContent)
		mgr.Store.EvictIfDiskLow()
	}
}

// ReportUnlisted reports the acknowledged content again that the first holdings list of a session
// omits. An acknowledgment from an earlier session does not show that the servers still know the
// content: the node may have been removed, or the cluster restored. It also reports the quarantined
// content. It must precede SetWantedHoldings.
func (mgr *Manager) ReportUnlisted(h *pb.Holdings) {
	listed := holdingsByKey(h)
	for _, ref := range append(mgr.Store.Refs(), mgr.memory.Refs()...) {
		if !isTaskOutput(ref.Key) && !holdingHasDigest(listed[ref.Key], ref.Digest) && mgr.acks.isAcked(ref.Key) {
			mgr.ReportStored(ref)
		}
	}
	mgr.reportQuarantined()
}

// isTaskOutput reports whether key names a task's output, which only package save may report.
func isTaskOutput(key checkpoint.Key) bool { return key.Artifact != "" && key.Job != "" }

func holdingsByKey(h *pb.Holdings) map[checkpoint.Key]*pb.Holding {
	byKey := make(map[checkpoint.Key]*pb.Holding, len(h.GetHoldings()))
	for _, holding := range h.GetHoldings() {
		byKey[KeyFromProto(holding.GetCheckpoint())] = holding
	}
	return byKey
}

// SetWantedHoldings sets the content that the servers want on this node and drops acknowledged
// content that is not listed. This is safe because the list reflects every acknowledgment that
// arrived before it.
func (mgr *Manager) SetWantedHoldings(h *pb.Holdings) {
	mgr.mu.Lock()
	mgr.wanted = holdingsByKey(h)
	mgr.treeRetention = h.GetTreeRetention()
	if len(mgr.retry) > 0 {
		maps.DeleteFunc(mgr.retry, func(d checkpoint.Digest, _ fetchBackoff) bool {
			return !slices.ContainsFunc(h.GetHoldings(), func(holding *pb.Holding) bool { return holdingHasDigest(holding, d) })
		})
	}
	mgr.acks.markCoveredByHoldings()
	mgr.mu.Unlock()
	mgr.linkHeldArtifacts(h.GetHoldings())
	mgr.releaseAdopted(h.GetHoldings())
	mgr.collectGarbage()
	for _, loop := range []chan struct{}{mgr.wakeFetch, mgr.wakeRoundParts, mgr.wakeFlush, mgr.newHoldings} {
		select {
		case loop <- struct{}{}:
		default:
		}
	}
}

// collectGarbage drops or quarantines the disk content that the servers do not want on this node.
func (mgr *Manager) collectGarbage() {
	for _, ref := range mgr.Store.Refs() {
		_, inBothTiers := mgr.memory.Ref(ref.Key)
		if mgr.releaseIfUnwanted(context.Background(), ref, inBothTiers) {
			mgr.Store.DropRef(ref.Key)
		}
	}
}

// releaseIfUnwanted reports whether ref can be dropped, after quarantining the content if necessary.
// If so, it also discards the acknowledgment, unless the key is stored both in memory and on disk.
func (mgr *Manager) releaseIfUnwanted(ctx context.Context, ref checkpoint.Ref, inBothTiers bool) bool {
	mgr.mu.Lock()
	d := mgr.disposition(ref)
	mgr.mu.Unlock()
	if d == Keep || d == Quarantine && mgr.addToQuarantine(ctx, ref) != nil {
		return false
	}
	if d == Quarantine {
		_, inMemory := mgr.memory.Ref(ref.Key)
		inBothTiers = inMemory && mgr.isOnDisk(ref)
	}
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	return mgr.disposition(ref) == d && mgr.acks.releaseIfCovered(ref.Key, inBothTiers)
}

// disposition decides what to do with ref. mgr.mu must be held.
func (mgr *Manager) disposition(ref checkpoint.Ref) Disposition {
	e := mgr.acks.evidence(ref.Key)
	e.Listed, e.InUse = holdingHasDigest(mgr.wanted[ref.Key], ref.Digest), mgr.pins[ref.Digest] > 0
	return e.Disposition()
}

// holdingHasDigest reports whether holding refers to the content d.
func holdingHasDigest(holding *pb.Holding, d checkpoint.Digest) bool {
	return string(holding.GetCheckpoint().GetManifestSha256()) == string(d[:])
}

// pinDigest prevents d from being dropped until release is called.
func (mgr *Manager) pinDigest(d checkpoint.Digest) (release func()) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	mgr.pins[d]++
	return func() {
		mgr.mu.Lock()
		defer mgr.mu.Unlock()
		if mgr.pins[d]--; mgr.pins[d] == 0 {
			delete(mgr.pins, d)
		}
	}
}

// runFetchLoop fetches the replicas assigned to this node until ctx is canceled.
func (mgr *Manager) runFetchLoop(ctx context.Context) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		if next := mgr.fetchMissingHoldings(ctx); !next.IsZero() {
			timer.Reset(max(next.Sub(mgr.now()), 0))
		}
		select {
		case <-ctx.Done():
			return
		case <-mgr.wakeFetch:
		case <-timer.C:
		}
	}
}

// fetchMissingHoldings makes one pass over the wanted holdings and fetches those that are missing.
// It returns the earliest retry time of a failed fetch, or the zero time.
func (mgr *Manager) fetchMissingHoldings(ctx context.Context) (next time.Time) {
	for _, holding := range mgr.wantedNewestFirst(func(h *pb.Holding) bool { return !isRoundPart(h) }) {
		if ctx.Err() != nil {
			return next
		}
		d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
		if err != nil {
			continue
		}
		mgr.mu.Lock()
		// Check again, because the list may have changed during the previous fetch.
		wait, wanted := mgr.retry[d], holdingHasDigest(mgr.wanted[KeyFromProto(holding.GetCheckpoint())], d)
		mgr.mu.Unlock()
		if !wanted || mgr.reconcileHolding(holding, d) {
			continue
		}
		if mgr.Store.IsUpdating(d) { // a replica's updater will sync and report the content
			wait.until = mgr.now().Add(minFetchRetryDelay)
		}
		if mgr.now().Before(wait.until) {
			next = earliestNonzero(next, wait.until)
			continue
		}
		if err = mgr.fetchHolding(ctx, holding, d, true); err == nil {
			mgr.mu.Lock()
			delete(mgr.retry, d)
			mgr.mu.Unlock()
			continue
		}
		wait.until = mgr.now().Add(backoff.Delay(minFetchRetryDelay, maxFetchRetryDelay, wait.failures))
		wait.failures++
		mgr.mu.Lock()
		mgr.retry[d] = wait
		mgr.mu.Unlock()
		next = earliestNonzero(next, wait.until)
		mgr.log.Warn("failed to fetch checkpoint replica", "checkpoint", KeyFromProto(holding.GetCheckpoint()), "error", err)
	}
	return next
}

func earliestNonzero(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// wantedNewestFirst returns the wanted holdings that satisfy include, most recently saved first.
func (mgr *Manager) wantedNewestFirst(include func(*pb.Holding) bool) []*pb.Holding {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	var out []*pb.Holding
	for _, holding := range mgr.wanted {
		if include(holding) {
			out = append(out, holding)
		}
	}
	sort.Slice(out, func(i, k int) bool {
		a, b := out[i].GetCheckpoint(), out[k].GetCheckpoint()
		if a.GetSavedMs() != b.GetSavedMs() {
			return a.GetSavedMs() > b.GetSavedMs() // the newest checkpoint is the most valuable
		}
		return KeyFromProto(a).String() < KeyFromProto(b).String()
	})
	return out
}

// reconcileHolding compares a holding with the local state and reports any difference to the
// servers. It returns true if no fetch is needed or possible.
func (mgr *Manager) reconcileHolding(holding *pb.Holding, d checkpoint.Digest) bool {
	if holding.GetSpare() {
		mgr.makeSurplusEvictable(holding, d)
		return true
	}
	key := KeyFromProto(holding.GetCheckpoint())
	if ref, ok := mgr.FindRef(key, d); ok {
		if !holding.GetHeld() && mgr.acks.isAcked(key) {
			mgr.ReportStored(ref)
		}
		mgr.updateOrigin(ref, holding)
		return true
	}
	if mgr.Store.Has(d) && mgr.linkAndReport(holding, d) == nil {
		return true
	}
	if mgr.memory.FindStoreWith(d) != nil {
		return false // the content is in memory under a different key
	}
	if holding.GetHeld() { // the servers list a replica that this node does not have
		mgr.reportMissing(holding.GetCheckpoint(), d, "the replica is missing from the node's store")
	}
	return len(holding.GetSources()) == 0
}

// linkAndReport adds a Ref for content that is already on disk and reports it to the servers.
func (mgr *Manager) linkAndReport(holding *pb.Holding, d checkpoint.Digest) error {
	ref := refFromProto(holding.GetCheckpoint(), d)
	if err := mgr.putRef(ref); err != nil {
		return err
	}
	mgr.ReportStored(ref)
	return nil
}

// ErrNoSource indicates that no node has a replica to fetch.
var ErrNoSource = errors.New("no other node has a replica")

// fetchHolding fetches a replica from the nodes that have it. A background fetch has lower priority
// than a fetch that a task is waiting for.
func (mgr *Manager) fetchHolding(ctx context.Context, holding *pb.Holding, d checkpoint.Digest, background bool) error {
	if mgr.memory.FindStoreWith(d) != nil {
		return mgr.linkInWantedTier(ctx, holding, d)
	}
	if len(holding.GetSources()) == 0 {
		return ErrNoSource
	}
	c := holding.GetCheckpoint()
	start := mgr.now()
	if holding.GetTier() != pb.Tier_TIER_UNSPECIFIED {
		defer mgr.tiers.preferMemory(c.GetJobId(), d)()
	}
	err := mgr.fetchContent(ctx, FetchRequest{Digest: d, Name: contentDisplayName(c), Background: background, FallbackSources: holding.GetSources()})
	if err != nil {
		return err
	}
	if mgr.memory.FindStoreWith(d) == nil { // a fetch does not sync the next weights of a replica
		if err := mgr.Store.Sync(ctx, d); err != nil {
			return err
		}
	}
	if err := mgr.linkInWantedTier(ctx, holding, d); err != nil {
		return err
	}
	if !isRoundPart(holding) {
		mgr.log.Info("checkpoint replica stored", "checkpoint", KeyFromProto(c), "bytes", c.GetSizeBytes(), "took", mgr.now().Sub(start))
	}
	return nil
}

// FetchHolding fetches and reports a replica that the servers have assigned to the node, unless the node
// has that replica. Run does so in the background for every holding.
func (mgr *Manager) FetchHolding(ctx context.Context, holding *pb.Holding) error {
	d, err := checkpoint.ParseDigest(holding.GetCheckpoint().GetManifestSha256())
	if err != nil || mgr.reconcileHolding(holding, d) {
		return err
	}
	return mgr.fetchHolding(ctx, holding, d, true)
}

// contentDisplayName returns a human-readable name for a checkpoint or artifact.
func contentDisplayName(c *pb.Checkpoint) string {
	if c.GetArtifact() != "" {
		return fmt.Sprintf("artifact %s@%d", c.Artifact, c.Epoch)
	}
	return fmt.Sprintf("checkpoint %s@%d, rank %d", c.GetJobId(), c.GetStep(), c.GetRank())
}

// LeaderTree returns what the servers know of the rank that leads a task's gang, or nil if that is
// the task's own rank or not known yet.
func (mgr *Manager) LeaderTree(task checkpoint.Key) (other *checkpoint.LeaderTree, isOwn bool) {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	for _, r := range mgr.treeRetention {
		switch {
		case r.JobId != task.Job || r.Epoch != task.Epoch:
		case r.LeadingRank == task.Rank:
			return nil, true
		default:
			return &checkpoint.LeaderTree{KeptSteps: r.KeptSteps, Saved: time.UnixMilli(r.SavedMs), Explicit: r.Explicit, RestoredEntry: r.RestoredEntry}, false
		}
	}
	return nil, false
}
