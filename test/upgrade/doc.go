// Package upgrade tests compatibility with released versions of llmos.
//
// The archives in testdata contain the data directories that each release wrote. From state version
// 7 on, an archive also contains a directory store, and from state version 10 on, volumes and a
// workspace. Tests start a cluster on that data, resume jobs from its checkpoints and open its volumes.
//
// The archives named COMMIT-tail.tar.gz contain the directory of a server that was killed at least 2,000
// log entries after its last snapshot, and the state hash and the objects that the server last reported.
//
// The archives named COMMIT-content.tar.gz contain directories that the release stored by each route and in each
// encoding. Tests pull those directories, and use them in tasks on a new node.
//
// Other tests build a release and upgrade a running cluster of it, one process at a time. Those tests
// need the release's commit and run only in make e2e-upgrade.
package upgrade
