package sandbox

import (
	"reflect"
	"testing"
)

func TestFindProcMountsListsSubmountsAndOtherProcFileSystems(t *testing.T) {
	const table = `22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
23 22 0:21 / /proc rw,nosuid - proc proc rw
24 23 0:22 / /proc/sys/fs/binfmt_misc rw - autofs systemd-1 rw
25 22 0:23 / /procession rw - tmpfs tmpfs rw
26 23 0:24 /proc/meminfo /proc/meminfo rw - fuse.lxcfs lxcfs rw
27 23 0:25 / /proc/fs rw - tmpfs tmpfs rw
28 27 0:26 / /proc/fs/nfsd rw - nfsd nfsd rw
29 22 0:21 / /srv/chroot/proc rw - proc proc rw
30 22 0:21 /sys /srv/sysctl rw - proc proc rw
`
	want := procMounts{below: []string{"/proc/meminfo", "/proc/fs"}, elsewhere: []string{"/srv/chroot/proc"}}
	if got := findProcMounts(table); !reflect.DeepEqual(got, want) {
		t.Errorf("findProcMounts() = %+v, want %+v", got, want)
	}
}
