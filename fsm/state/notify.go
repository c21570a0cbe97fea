package state

import (
	"encoding/binary"
	"fmt"
	"iter"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

var notifySettingsKey = []byte("notify")

func destinationKey(d *pb.Destination) []byte { return nulTerminatedKey(d.GetUser(), d.GetName()) }

func outboxKey(user, destination string, index uint64, ordinal uint32) []byte {
	key := binary.BigEndian.AppendUint64(nulTerminatedKey(user, destination), index)
	return binary.BigEndian.AppendUint32(key, ordinal)
}

func notificationKey(n *pb.Notification) []byte {
	return outboxKey(n.GetUser(), n.GetDestination(), n.GetIndex(), n.GetOrdinal())
}

// NotifySettings returns the settings for notifications, or nil if none were set.
func (s *State) NotifySettings() *pb.NotifySettings {
	return lookupRecord(s.notifySettings, notifySettingsKey)
}

// Destination returns a user's notification destination, or nil.
func (s *State) Destination(user, name string) *pb.Destination {
	return lookupRecord(s.destinations, nulTerminatedKey(user, name))
}

// Destinations iterates over the notification destinations, ordered by user and name.
func (s *State) Destinations() iter.Seq[*pb.Destination] {
	return s.destinations.recordsWithPrefix(nil)
}

// Outbox iterates over the pending notifications of a destination, oldest first.
func (s *State) Outbox(d *pb.Destination) iter.Seq[*pb.Notification] {
	return s.outbox.recordsWithPrefix(destinationKey(d))
}

// IsInOutbox reports whether a notification is still pending.
func (s *State) IsInOutbox(n *pb.Notification) bool {
	return lookupRecord(s.outbox, notificationKey(n)) != nil
}

// OutboxLen returns the number of pending notifications of all destinations.
func (s *State) OutboxLen() int { return s.outbox.Len() }

// NotifySettings returns the settings for notifications, or nil if none were set.
func (t *Txn) NotifySettings() *pb.NotifySettings { return t.notifySettings.record(notifySettingsKey) }

// PutNotifySettings stores the settings for notifications.
func (t *Txn) PutNotifySettings(s *pb.NotifySettings) {
	t.notifySettings.putRecord(notifySettingsKey, s)
}

// Destination returns a user's notification destination, or nil.
func (t *Txn) Destination(user, name string) *pb.Destination {
	return t.destinations.record(nulTerminatedKey(user, name))
}

// Destinations iterates over the notification destinations, ordered by user and name. The
// transaction must not be written to during the iteration.
func (t *Txn) Destinations() iter.Seq[*pb.Destination] { return t.destinations.recordsWithPrefix(nil) }

// DestinationCount returns the number of notification destinations.
func (t *Txn) DestinationCount() int { return t.destinations.Len() }

// PutDestination stores a notification destination.
func (t *Txn) PutDestination(d *pb.Destination) { t.destinations.putRecord(destinationKey(d), d) }

// DeleteDestination deletes a notification destination and its pending notifications.
func (t *Txn) DeleteDestination(d *pb.Destination) {
	for _, r := range t.outbox.ValuesWithPrefix(destinationKey(d), -1) {
		t.outbox.removeRecord(notificationKey(r.rec))
	}
	t.destinations.removeRecord(destinationKey(d))
}

// AddNotification sets the ID, position and time of n, and appends n to the outbox of the
// destination that n names, which must exist.
//
// At a limit, n replaces an older notification of the same user. One user's dead receivers therefore
// cannot displace the notifications of another user.
func (t *Txn) AddNotification(n *pb.Notification) {
	if d := t.destinationToTrim(t.Destination(n.User, n.Destination)); d != nil {
		t.dropOldestNotification(d)
	}
	n.Index = t.index
	n.Ordinal = t.notificationCount
	n.TimeMs = t.timeMS
	t.notificationCount++
	// A cluster that was restored from a backup repeats log indexes, but in a new generation.
	cluster := t.Cluster()
	n.Id = fmt.Sprintf("msg_%s_%d_%d_%d", cluster.GetClusterId(), cluster.GetGeneration(), n.Index, n.Ordinal)
	t.outbox.putRecord(notificationKey(n), n)
	next := CopyDestination(t.Destination(n.User, n.Destination))
	next.Pending++
	t.PutDestination(next)
}

// destinationToTrim returns the destination that must drop a notification before d gets a new one, or
// nil. It reads only the destinations of d's owner.
//
// A destination can use its reserve even if the cluster's outbox is full, so other users cannot
// block its deliveries.
func (t *Txn) destinationToTrim(d *pb.Destination) *pb.Destination {
	if d.Pending >= limits.DestinationOutbox {
		return d
	}
	if t.outbox.Len() < limits.UserOutbox {
		return nil
	}
	fullest, userPending := d, int64(0)
	for own := range t.destinations.recordsWithPrefix(nulTerminatedKey(d.User)) {
		userPending += own.Pending
		if own.Pending > fullest.Pending {
			fullest = own
		}
	}
	if userPending >= limits.UserOutbox || t.outbox.Len() >= limits.ClusterOutbox && fullest.Pending >= limits.DestinationOutboxReserve {
		return fullest
	}
	return nil
}

func (t *Txn) dropOldestNotification(d *pb.Destination) {
	oldest := t.outbox.ValuesWithPrefix(destinationKey(d), 1)[0].rec
	t.outbox.removeRecord(notificationKey(oldest))
	next := CopyDestination(d)
	next.Pending--
	next.Dropped++
	t.PutDestination(next)
}

// RemoveNotification removes a notification from the outbox of d, and reports whether the
// notification existed. d must be a mutable copy, which the caller must store afterwards.
func (t *Txn) RemoveNotification(d *pb.Destination, index uint64, ordinal uint32) bool {
	key := outboxKey(d.User, d.Name, index, ordinal)
	if t.outbox.record(key) == nil {
		return false
	}
	t.outbox.removeRecord(key)
	d.Pending--
	return true
}

// UnknownDestinationFault returns the error for a destination that does not exist.
func UnknownDestinationFault(name string) *pb.Fault {
	return NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list your destinations, run: llmos notify ls", "there is no notification destination %.80q", name)
}
