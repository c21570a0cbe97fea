// Package volume keeps the directories of volumes on a node. It gives a directory to the task that has the
// volume's lease, and stores the task's changes when the leader orders that. See DESIGN.md.
package volume
