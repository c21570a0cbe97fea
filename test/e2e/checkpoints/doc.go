// Package checkpoints tests that jobs resume correctly on nodes that share no files.
//
// The tests in savers_test.go run the unmodified savers of training frameworks. Each test kills a
// rank inside a save and removes a node between two saves. The results must equal those of an
// uninterrupted run in a shared directory.
//
// The tests in small_disks_test.go and on_demand_test.go restore the shards of other ranks on
// demand. Those tests need root and /dev/fuse.
//
// The test in history_test.go runs the histories of package jobhistory, and also needs root and
// /dev/fuse. `make e2e-histories` runs random histories.
//
// `make e2e-checkpoints` installs the frameworks and runs all tests. `make test-all` runs only the
// histories of fixed seeds, and the quick tests in on_demand_test.go, which use shell scripts.
package checkpoints
