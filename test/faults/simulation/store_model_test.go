//go:build !race

package simulation

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// content is the label of a checkpoint, a model or an artifact version.
type content struct {
	producer     string
	step         int64
	isCheckpoint bool // includes the optimizer's state
}

func (k content) String() string { return fmt.Sprintf("%s@%d", k.producer, k.step) }

func (k content) digest() []byte {
	sum := sha256.Sum256(fmt.Append(nil, k, k.isCheckpoint))
	return sum[:]
}

var anyDigest = content{}.digest()

// unreportedLifetime is how long a node keeps content for which it has no reference.
const unreportedLifetime = time.Minute

// storeModel models the content manager of a node.
type storeModel struct {
	n          *node
	refs       map[refKey]*storedRef
	unreported map[string]time.Duration // expiry by digest
	toFetch    []*pb.Holding
	lists      int // number of the lists that the servers have sent
	damaged    []damagedCopy
	copying    *slowCopy // may be nil
}

type storedRef struct {
	checkpoint   *pb.Checkpoint
	acknowledged bool
	listedIn     int // number of the last list that had the content
}

type refKey struct {
	job, artifact string
	epoch         uint64
	step          int64
	revision      uint32
}

func keyOf(k *pb.Checkpoint) refKey { return refKey{k.JobId, k.Artifact, k.Epoch, k.Step, k.Revision} }

func (a refKey) compare(b refKey) int {
	return cmp.Or(cmp.Compare(a.job, b.job), cmp.Compare(a.artifact, b.artifact), cmp.Compare(a.epoch, b.epoch),
		cmp.Compare(a.step, b.step), cmp.Compare(a.revision, b.revision))
}

func (s *storeModel) has(digest []byte) bool {
	return s.hasRef(digest) || s.unreported[string(digest)] > s.n.c.Now()
}

func (s *storeModel) hasRef(digest []byte) bool {
	for _, ref := range s.refs {
		if bytes.Equal(ref.checkpoint.ManifestSha256, digest) {
			return true
		}
	}
	return false
}

func (s *storeModel) addUnreported(k content) (digest []byte) {
	digest = k.digest()
	s.n.c.labels[string(digest)] = k
	s.unreported[string(digest)] = s.n.c.Now() + unreportedLifetime
	return digest
}

// postponeExpiry is called in each tick without a session. The servers may list the content later.
func (s *storeModel) postponeExpiry() {
	for digest, expiry := range s.unreported {
		if expiry >= s.n.c.Now() {
			s.unreported[digest] += TickInterval
		}
	}
}

func (s *storeModel) addAndReport(k *pb.Checkpoint) {
	s.refs[keyOf(k)] = &storedRef{checkpoint: k}
	s.n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: proto.CloneOf(k)})
}

func (s *storeModel) reportAll() {
	for _, key := range slices.SortedFunc(maps.Keys(s.refs), refKey.compare) {
		s.addAndReport(s.refs[key].checkpoint)
	}
}

// fetch reports whether the node has some content now. A peer must be a recorded holder.
func (s *storeModel) fetch(h *pb.Holding) bool {
	k := h.Checkpoint
	c := s.n.c
	sources := c.State().ArtifactVersion(k.Artifact, k.Epoch).GetNodeIds()
	for _, source := range h.Sources {
		sources = append(slices.Clip(sources), source.NodeId)
	}
	canSend := func(id string) bool {
		return c.nodeByID(id).isReachable() && c.nodeByID(id).store.has(k.ManifestSha256)
	}
	if h.Stored != nil && h.Stored.Managed == nil {
		return true
	}
	if !s.has(k.ManifestSha256) && !(s.n.isReachable() && (h.Stored != nil || slices.ContainsFunc(sources, canSend))) {
		return false
	}
	if ref := s.refs[keyOf(k)]; ref == nil || !bytes.Equal(ref.checkpoint.ManifestSha256, k.ManifestSha256) {
		s.addAndReport(k)
	}
	return true
}

func (s *storeModel) tick() {
	s.scrub()
	s.continueSlowCopy()
	s.toFetch = slices.DeleteFunc(s.toFetch, func(h *pb.Holding) bool {
		isFetched := s.refs[keyOf(h.Checkpoint)] != nil && s.has(h.Checkpoint.ManifestSha256)
		return (isFetched || !s.isSlowCopy(h)) && s.n.c.HappensAboutEvery(2*time.Second) && s.fetch(h)
	})
}

func (n *node) AcknowledgeContent(saved []*pb.CheckpointReport, unknown []*pb.Checkpoint) {
	slices.SortStableFunc(saved, func(a, b *pb.CheckpointReport) int { return keyOf(a.Checkpoint).compare(keyOf(b.Checkpoint)) })
	for _, report := range saved {
		if report.Volume != nil {
			n.volumes.acknowledge(report, unknown)
		}
		if ref := n.store.refs[keyOf(report.Checkpoint)]; ref != nil && !report.Lost {
			ref.acknowledged = true
		}
	}
}

// SetHoldings deletes the content that the servers know and no longer list.
func (n *node) SetHoldings(holdings *pb.Holdings, isFirst bool) {
	s := n.store
	s.toFetch = nil
	s.lists++
	for _, h := range holdings.Holdings {
		key := keyOf(h.Checkpoint)
		ref := s.refs[key]
		if ref != nil {
			ref.listedIn = s.lists
		}
		switch {
		case !h.Held:
			if ref != nil && ref.acknowledged {
				delete(s.refs, key)
			}
			s.toFetch = append(s.toFetch, h)
		case ref != nil && bytes.Equal(ref.checkpoint.ManifestSha256, h.Checkpoint.ManifestSha256):
			ref.checkpoint = h.Checkpoint
			ref.acknowledged = true
		case s.has(h.Checkpoint.ManifestSha256):
			s.refs[key] = &storedRef{checkpoint: h.Checkpoint, acknowledged: true, listedIn: s.lists}
		default:
			n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: h.Checkpoint, Lost: true})
		}
	}
	var unlisted []refKey
	for key, ref := range s.refs {
		if ref.acknowledged && ref.listedIn != s.lists {
			unlisted = append(unlisted, key)
		}
	}
	slices.SortFunc(unlisted, refKey.compare)
	for _, key := range unlisted {
		if isFirst {
			s.addAndReport(s.refs[key].checkpoint)
		} else {
			digest := s.refs[key].checkpoint.ManifestSha256
			delete(s.refs, key)
			n.c.volumes.checkLastCopy(n, stored.Purpose(nil, key.artifact, nil).VolumeId, digest)
		}
	}
}

// countCopies returns the number of hosts that have some content.
func (c *cluster) countCopies(digest []byte) (copies int) {
	for _, n := range c.nodes {
		if !n.destroyed && n.store.has(digest) {
			copies++
		}
	}
	return copies
}
