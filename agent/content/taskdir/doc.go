// Package taskdir locates and opens the directories of a task, for the packages save and restore.
//
// [Task] opens a directory with the task's rights, locates the checkpoint, tmpfs and resume
// directories, and keeps the file of the task's tracker. [SharedDir] coordinates the tasks that use
// one checkpoint directory.
package taskdir
