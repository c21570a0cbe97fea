// Package unified tests llmos on an emulated host that has the unified cgroup hierarchy and a real
// NFS server. The script run boots that host for `make e2e-nfs` and `make e2e-cgroup2`. On any other
// host, the tests are skipped.
package unified
