package scheduler

// Starting returns the IDs of the pending jobs that the plan starts, at once or after a preemption.
func (p *Plan) Starting() map[string]bool {
	ids := map[string]bool{}
	for i := range p.Placements {
		ids[p.Placements[i].JobID] = true
	}
	for _, update := range p.Claims {
		if update.Claim != nil && update.Claim.Kind == ClaimPreempt {
			ids[update.JobID] = true
		}
	}
	return ids
}
