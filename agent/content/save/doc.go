// Package save stores a task's finished saves, outputs and written files, and reports them.
//
// A [Saver] stores the checkpoints of one task. The files named entry_*.go handle a checkpoint that
// is a single file or directory. The files named tree*.go handle a whole checkpoint directory.
// [Results] stores the outputs and the written files of a node's tasks.
//
// Package checkpoint decides when a save is finished. See agent/content/DESIGN.md.
package save
