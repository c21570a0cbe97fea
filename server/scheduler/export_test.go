package scheduler

// Thorough returns p with all shortcuts in the search for preemption victims disabled.
func Thorough(p Policy) Policy {
	p.thorough = true
	return p
}
