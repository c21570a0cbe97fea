package stop

import (
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// ListGroupTrees returns the process trees of a process group, including descendants that have left
// the group. It is the Request.List of a Slurm script or task.
//
// An srun below a shell with a trap is omitted, so that the trap runs without waiting for the step.
// The step's own nodes stop its tasks.
func ListGroupTrees(leader int, sig unix.Signal) (roots []*Process) {
	isListed := map[*Process]bool{}
	for _, p := range sharedScanner.scan()[leader] {
		if !isListed[p] {
			roots = append(roots, p)
			for _, child := range p.children {
				child.walk(func(p *Process) { isListed[p] = true })
			}
		}
	}
	roots = slices.DeleteFunc(roots, func(p *Process) bool { return isListed[p] })
	roots = loadLiveTrees(cloneTrees(roots), sig)
	for _, root := range roots {
		root.walk(func(p *Process) {
			if slices.Contains(shellPrograms, p.program) && p.catches && !p.catchesOnlyToExit(sig) {
				p.children = slices.DeleteFunc(p.children, func(child *Process) bool { return child.command == "srun" })
			}
		})
	}
	return roots
}

func cloneTrees(roots []*Process) []*Process {
	clones := make([]*Process, len(roots))
	for i, p := range roots {
		clone := *p
		clone.children = cloneTrees(p.children)
		clones[i] = &clone
	}
	return clones
}

// groupTable holds the members of each process group, in the order of their PIDs.
type groupTable map[int][]*Process

func readGroupTable() groupTable {
	all := readConsistentTable()
	groups := groupTable{}
	for _, pid := range slices.Sorted(maps.Keys(all)) {
		p := all[pid]
		groups[p.group] = append(groups[p.group], p)
	}
	return groups
}

// groupScanner lets concurrent callers share one read of /proc. With one read for each task, a step
// with hundreds of tasks would use up its grace period before the tasks get the signal.
type groupScanner struct {
	read    func() groupTable
	reading sync.Mutex // held during read

	mu   sync.Mutex
	next func() groupTable // the read that has not started yet, or nil
}

var sharedScanner = groupScanner{read: readGroupTable}

// scan returns the result of a read that started after the call. The caller must not modify it.
func (s *groupScanner) scan() groupTable { return s.joinNext()() }

func (s *groupScanner) joinNext() (result func() groupTable) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = sync.OnceValue(s.readNext)
	}
	return s.next
}

func (s *groupScanner) readNext() groupTable {
	s.reading.Lock()
	defer s.reading.Unlock()
	s.mu.Lock()
	s.next = nil
	s.mu.Unlock()
	return s.read()
}
