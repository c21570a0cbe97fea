package scheduler

// This file starts a job on a node whose disk is full, if the job's volumes are on that disk and the job can
// run nowhere else. Otherwise users could not delete the files that fill the disk.

// findFullDiskNode returns a node that job could use if the node's disk were not full, and that already has
// the files of the job's volumes. It returns -1 if there is no such node.
func (fc *freeCapacity) findFullDiskNode(job *Job) int {
	if job.Volumes == nil {
		return -1
	}
	for _, id := range job.Volumes.DirectoryNodes {
		node := fc.nodeIndex(id)
		if node < 0 {
			continue
		}
		n := &fc.specs[node]
		isCandidate := n.OnlyDiskFull && n.Status == NodeReady
		if isCandidate && n.Satisfies(job.Where) && job.Volumes.missingBytes(n) == 0 {
			return node
		}
	}
	return -1
}

// openFullDisk makes a node with a full disk usable until closeAgain is called. The files that fill the disk
// do not count against a task's disk request meanwhile.
func (fc *freeCapacity) openFullDisk(node int) (closeAgain func()) {
	set := func(isOpen bool, diskChange int64) {
		fc.nodes[node].isFullDiskOpen = isOpen
		fc.nodes[node].disk += diskChange
		fc.updateUsable(node)
	}
	taken := fc.specs[node].DiskTaken
	set(true, taken)
	return func() { set(false, -taken) }
}

// tryStartOnFullDisk reports whether it has placed job i on the free capacity of a node with a full disk.
func (sp *schedulingPass) tryStartOnFullDisk(i int, claim *activeClaim) bool {
	job := &sp.jobs[i]
	node := sp.current.free.findFullDiskNode(job)
	if node < 0 || sp.couldEventuallyFit(job) {
		return false
	}
	defer sp.current.free.openFullDisk(node)()
	sp.resetFailureCaches()
	_, ok := sp.tryStart(i, claim)
	return ok
}
