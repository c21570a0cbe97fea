package predict

// GroupCount returns the number of groups in the history.
func (h *RuntimeHistory) GroupCount() int { return h.groups.Len() }
