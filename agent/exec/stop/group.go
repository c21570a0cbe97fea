package stop

import (
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// ListGroupTrees returns the process trees of a process group, including descendants that have left
// the group. It is the Request.List of a Slurm script or task.
//
// An srun below a shell with a trap is omitted, so that the trap runs without waiting for the step.
// The step's own nodes stop its tasks.
func ListGroupTrees(leader int, sig unix.Signal) (roots []*Process) {
	all := readConsistentTable()
	isListed := map[*Process]bool{}
	for _, pid := range slices.Sorted(maps.Keys(all)) {
		if p := all[pid]; p.group == leader && !isListed[p] {
			roots = append(roots, p)
			for _, child := range p.children {
				child.walk(func(p *Process) { isListed[p] = true })
			}
		}
	}
	roots = loadLiveTrees(slices.DeleteFunc(roots, func(p *Process) bool { return isListed[p] }), sig)
	for _, root := range roots {
		root.walk(func(p *Process) {
			if slices.Contains(shellPrograms, p.program) && p.catches && !p.catchesOnlyToExit(sig) {
				p.children = slices.DeleteFunc(p.children, func(child *Process) bool { return child.command == "srun" })
			}
		})
	}
	return roots
}
