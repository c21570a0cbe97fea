// Package restore gives a task its directory.
//
// [Restorer.StageTaskContent] is the entry point. A checkpoint that is a tree passes through these
// files, in order:
//
//   - merge.go reads and merges the parts, and decides which files the node fetches.
//   - resume_dir.go builds the resume directory.
//   - checkpoint_dir.go makes the checkpoint directory equal to the tree.
//   - mount.go mounts the files that stay on other nodes.
//   - mount_reads.go serves the task's reads of those files.
//
// single_entry.go handles a checkpoint that is a single file or directory. See "Restoring a tree"
// in agent/content/DESIGN.md.
package restore
