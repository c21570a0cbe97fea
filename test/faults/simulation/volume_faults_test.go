//go:build !race

package simulation

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file cuts the power, damages the copies of volumes, and slows their transfers.

// hasRewrittenVolumes reports whether the seed's volumes change faster than a link can copy them.
func (c *cluster) hasRewrittenVolumes() bool {
	return Setting(c.World, "rewritten-volumes", false, true)
}

// cutPowerOfWriter prefers a node with changes that are not on its disk.
func (c *cluster) cutPowerOfWriter() {
	for _, n := range c.nodes {
		if slices.ContainsFunc(n.volumes.dirs, func(d *volumeDir) bool { return !slices.Equal(d.files, d.onDisk) }) {
			c.injectOn(faultKind{"cut-power", cutPower}, n)
			return
		}
	}
	c.injectOn(faultKind{"cut-power", cutPower}, Pick(c.World, c.nodes...))
}

// cutPower loses the node's tasks, and replaces the files that were not synced with damaged ones.
func cutPower(c *cluster, n *node) func() {
	n.stopAgent()
	n.volumes.boots++
	for _, d := range n.volumes.dirs {
		if !slices.Equal(d.files, d.onDisk) {
			c.volumes.tear(d, writes{fmt.Sprint(d.record.Definition.Name, "/torn-", n.volumes.bootID(), "-", d.record.Lease)})
		}
	}
	for _, t := range n.tasks {
		if t.Phase != reconcile.Ended {
			t.volumeDirs = nil
			t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_LOST})
		}
	}
	return n.startAgent
}

// damagedCopy is a copy that the servers still count.
type damagedCopy struct {
	checkpoint *pb.Checkpoint
	foundAt    time.Duration
}

func (c *cluster) damageSomeVolume() {
	if v := c.State().FindVolume(Pick(c.World, volumeNames...), "team", "ada"); v != nil {
		c.damageVolumeCopies(v)
	}
}

// damageMovingVolume damages a volume that a placement takes from the node with its directory.
func (c *cluster) damageMovingVolume(v *pb.Volume) {
	hasDirectory := func(n *node) bool {
		return n.id != v.NodeId && slices.ContainsFunc(n.volumes.dirs, func(d *volumeDir) bool { return d.volumeID() == v.Definition.Id })
	}
	if c.Now() < faultsUntil && slices.ContainsFunc(c.nodes, hasDirectory) && c.Enabled("damage-moving-volumes") && c.OneIn(2) {
		c.damageVolumeCopies(v)
	}
}

// damageVolumeCopies damages some or all copies of a volume's current version.
func (c *cluster) damageVolumeCopies(v *pb.Volume) {
	key := refKey{artifact: taskconventions.VolumeArtifact(v.Definition.Id), epoch: v.Version}
	for _, n := range c.nodes {
		ref := n.store.refs[key]
		// No node can tell damage right after its verification from damage after the deletion of its directory.
		store := n.volumes.stores[v.Definition.Id]
		isJustVerified := store != nil && store.sent != nil && !store.isOffer
		if ref == nil || isJustVerified || c.OneIn(4) {
			continue
		}
		digest := string(ref.checkpoint.ManifestSha256)
		c.Logf("damage-volume %s on %s", c.labels[digest], n.id)
		c.promises.exposed[digest] = true
		delete(n.store.unreported, digest)
		for _, key := range slices.SortedFunc(maps.Keys(n.store.refs), refKey.compare) {
			if k := n.store.refs[key].checkpoint; string(k.ManifestSha256) == digest {
				delete(n.store.refs, key)
				n.store.damaged = append(n.store.damaged, damagedCopy{k, c.Now() + Pick(c.World, 0, 20*time.Second)})
			}
		}
	}
	c.promises.excuseLostContent()
}

// scrub reports the damage that the node has found, unless the node has stored the content again.
func (s *storeModel) scrub() {
	s.damaged = slices.DeleteFunc(s.damaged, func(d damagedCopy) bool {
		switch {
		case s.n.c.Now() < d.foundAt:
			return false
		case s.has(d.checkpoint.ManifestSha256):
			s.addAndReport(d.checkpoint)
		default:
			s.n.agent.Outbox.PutCheckpointReport(&pb.CheckpointReport{Checkpoint: d.checkpoint, Lost: true})
		}
		return true
	})
}

// slowCopyTime is how long a node needs to fetch a replica of a rewritten volume.
const slowCopyTime = 8 * time.Second

// slowCopy is the replica of a volume that a node is fetching.
type slowCopy struct {
	holding *pb.Holding
	doneAt  time.Duration
}

// isSlowCopy reports whether a holding must wait for its transfer. A node fetches one replica at a time.
func (s *storeModel) isSlowCopy(h *pb.Holding) bool {
	c := s.n.c
	if !isNameOf(stored.Volume, h.Checkpoint.Artifact) || c.Now() > usersUntil || !c.hasRewrittenVolumes() {
		return false
	}
	if s.copying == nil {
		s.copying = &slowCopy{holding: h, doneAt: c.Now() + slowCopyTime}
	}
	return true
}

func (s *storeModel) continueSlowCopy() {
	if s.copying != nil && s.n.c.Now() >= s.copying.doneAt {
		s.fetch(s.copying.holding)
		s.copying = nil
	}
}
