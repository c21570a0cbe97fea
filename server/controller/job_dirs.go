package controller

import "llmos/fsm/state"

// jobDirSupport caches the value of Assignment.nests_job_dir.
type jobDirSupport struct {
	computedFrom *state.State
	allNodesNest bool
}

// canNest reports whether every node with a shared directory finds nested job directories. Agents
// that predate state version 9 do not, and they also report no LocalData.
func (s *jobDirSupport) canNest(st *state.State) bool {
	if s.computedFrom == nil || !st.SameNodes(s.computedFrom) {
		s.allNodesNest = true
		for n := range st.Nodes() {
			if !n.NoSharedFolder && n.LocalData == nil {
				s.allNodesNest = false
				break
			}
		}
	}
	s.computedFrom = st
	return s.allNodesNest
}
