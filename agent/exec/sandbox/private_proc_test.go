package sandbox

import "testing"

// TestMountsThatMaskPartsOfProcAreDetected checks that mounts with which a container runtime masks parts of /proc are
// detected, and that the usual binfmt_misc mount is ignored.
func TestMountsThatMaskPartsOfProcAreDetected(t *testing.T) {
	const host = `22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
23 22 0:21 / /proc rw,nosuid - proc proc rw
24 23 0:22 / /proc/sys/fs/binfmt_misc rw - autofs systemd-1 rw
25 22 0:23 / /procession rw - tmpfs tmpfs rw
`
	if hasProcSubmounts(host) {
		t.Error("a host's /proc is said to be covered")
	}
	if !hasProcSubmounts(host + "26 23 0:24 /proc/meminfo /proc/meminfo rw - fuse.lxcfs lxcfs rw\n") {
		t.Error("what lxcfs has mounted is not seen")
	}
}
