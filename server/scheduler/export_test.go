package scheduler

// WithFullVictimSearch returns p with all shortcuts in the search for preemption victims disabled.
func WithFullVictimSearch(p Policy) Policy {
	p.thorough = true
	return p
}
