package state

import (
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
)

var schedulerConfigKey = []byte("scheduler")

// SchedulerConfig returns the scheduler configuration. If none was set, the result is an empty
// message, which selects all defaults.
func (s *State) SchedulerConfig() *pb.SchedulerConfig {
	return configOrDefault(lookupRecord(s.config, schedulerConfigKey))
}

// SchedulerConfig returns the scheduler configuration. If none was set, the result is an empty
// message, which selects all defaults.
func (t *Txn) SchedulerConfig() *pb.SchedulerConfig {
	return configOrDefault(t.config.record(schedulerConfigKey))
}

// IsMultiTeam reports whether the setting security.multi_team is on.
func (s *State) IsMultiTeam() bool { return lookupRecord(s.config, schedulerConfigKey).GetMultiTeam() }

// IsMultiTeam reports whether the setting security.multi_team is on.
func (t *Txn) IsMultiTeam() bool { return t.config.record(schedulerConfigKey).GetMultiTeam() }

// ChangesMultiTeam reports whether two configurations differ in the setting security.multi_team.
func ChangesMultiTeam(old, next *pb.SchedulerConfig) bool {
	return old.GetMultiTeam() != next.GetMultiTeam() || old.GetMultiTeamOff() != next.GetMultiTeamOff()
}

// SharesDefaultOutputs reports whether the outputs of jobs in the default queue are visible to all
// queues.
func SharesDefaultOutputs(r QueueReader, cluster *pb.ClusterMeta) bool {
	return !cluster.GetPrivateDefaultOutputs() && !r.IsMultiTeam()
}

func configOrDefault(c *pb.SchedulerConfig) *pb.SchedulerConfig {
	if c == nil {
		return &pb.SchedulerConfig{}
	}
	return c
}

// PutSchedulerConfig stores the scheduler configuration and sets its ModifyIndex.
func (t *Txn) PutSchedulerConfig(c *pb.SchedulerConfig) {
	c.ModifyIndex = t.index
	t.config.putRecord(schedulerConfigKey, c)
}

// Reservation returns the reservation with the given name, or nil.
func (s *State) Reservation(name string) *pb.Reservation {
	return lookupRecord(s.reservations, []byte(name))
}

// Reservations iterates over the reservations in name order.
func (s *State) Reservations() iter.Seq[*pb.Reservation] {
	return s.reservations.recordsWithPrefix(nil)
}

// Reservation returns the reservation with the given name, or nil.
func (t *Txn) Reservation(name string) *pb.Reservation { return t.reservations.record([]byte(name)) }

// Reservations returns all reservations in name order. Package fsm bounds the number of
// reservations.
func (t *Txn) Reservations() []*pb.Reservation {
	return slices.Collect(t.reservations.recordsWithPrefix(nil))
}

// ReservationCount returns the number of reservations.
func (t *Txn) ReservationCount() int { return t.reservations.Len() }

// PutReservation stores a reservation and sets its ModifyIndex.
func (t *Txn) PutReservation(r *pb.Reservation) {
	r.ModifyIndex = t.index
	t.reservations.putRecord([]byte(r.Name), r)
}

// DeleteReservation deletes a reservation.
func (t *Txn) DeleteReservation(name string) { t.reservations.removeRecord([]byte(name)) }

// ReservationsEndedBefore returns the names of up to limit reservations that ended before ms.
func (t *Txn) ReservationsEndedBefore(ms int64, limit int) []string {
	return t.reservations.matchingKeys(nil, limit, func(r *pb.Reservation) bool { return r.EndMs < ms })
}
