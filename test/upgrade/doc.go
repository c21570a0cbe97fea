// Package upgrade tests compatibility with released versions of llmos.
//
// The archives in testdata contain the data directories that each release wrote. From state version
// 7 on, an archive also contains a directory store, and from state version 10 on, volumes and a
// workspace. Tests start a cluster on that data, resume jobs from its checkpoints and open its volumes.
//
// Another test builds a release and upgrades a running cluster of it under load, one process at a
// time. That test needs the release's commit and runs only in make e2e-upgrade.
package upgrade
