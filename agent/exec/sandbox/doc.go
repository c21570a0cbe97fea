// Package sandbox restricts the calling thread, and the processes that it forks.
//
// ApplySeccomp allows only the system calls in list.txt: Docker's default profile plus the calls that
// ranks need to share memory. A View hides the files of other tasks, and EnterDomain isolates
// processes. None of these can be undone.
package sandbox
