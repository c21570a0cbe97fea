// Package setup creates, extends and upgrades a cluster over SSH. It implements `llmos setup`.
//
// A run has four phases:
//
//  1. Inspect: a script reports the facts of each host, and a server reports the cluster's status.
//  2. Plan: a pure function turns the facts into steps, or into a list of problems.
//  3. Stage: each host receives the binary under a temporary name, and checks it.
//  4. Apply: the steps run in order, and each step waits until its daemon is healthy.
//
// The package stores nothing on the local machine. Every run derives its steps from the hosts, so
// an interrupted run needs no cleanup.
package setup
