// Package jobhistory generates the histories of whole jobs, and checks a cluster against them.
//
// A history is a short script: saves and other file operations of several ranks, and faults that end an
// attempt. [Run] performs each operation on the cluster and on one shared directory, which is the oracle. It
// compares what each attempt finds, and what the downloads return at the end.
//
// Package agent/content/jobtest runs histories in one process, and package test/e2e/checkpoints with real
// processes. Both read these environment variables:
//
//	LLMOS_HISTORIES=300     runs that many random seeds instead of the fixed ones
//	LLMOS_HISTORY_SEED=7    runs one seed
//	LLMOS_HISTORY=FILE      runs the script in a file, as a failed run prints it
//
// The comparison exempts only the rows of "Differences from a shared filesystem" in
// docs/reference/checkpoints.md. [Differences] lists the rows that it uses.
package jobhistory
