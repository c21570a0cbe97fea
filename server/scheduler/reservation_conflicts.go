package scheduler

import "slices"

// ReservationConflicts holds the sorted IDs of the running jobs that overlap a reservation.
type ReservationConflicts struct {
	Stopped []string // stopped and requeued at StopMS
	Staying []string // not preemptible, so they keep their nodes until they finish
	StopMS  int64
}

// PredictReservationConflicts returns the jobs that would overlap r if r were added to s. r replaces
// a reservation with the same name.
func PredictReservationConflicts(s Snapshot, policy Policy, r Reservation) ReservationConflicts {
	s.Reservations = slices.Clone(s.Reservations)
	s.Reservations = slices.DeleteFunc(s.Reservations, func(other Reservation) bool { return other.Name == r.Name })
	s.Reservations = append(s.Reservations, r)
	sp := new(PassCache).newPass(s, policy)
	sp.selectReservationWindows()
	found := ReservationConflicts{StopMS: r.StartMS - reservationDrainLeadMS}
	at := slices.IndexFunc(sp.windows, func(w *reservationWindow) bool { return w.Name == r.Name })
	if at < 0 {
		return found
	}
	w := sp.windows[at]
	for i := range s.Running {
		run := &s.Running[i]
		switch {
		case !sp.overlapsWindow(w, run):
		case w.mayEvict(run):
			found.Stopped = append(found.Stopped, run.JobID)
		default:
			found.Staying = append(found.Staying, run.JobID)
		}
	}
	slices.Sort(found.Stopped)
	slices.Sort(found.Staying)
	return found
}
