package procfs

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

func TestMountPointIsFoundBelowDirectory(t *testing.T) {
	const table = `22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 22 0:26 / /data/tasks/a/work/my\040set rw - nfs4 filer:/x rw
31 22 0:27 / /data/tasks/ab rw - tmpfs tmpfs rw
`
	for dir, want := range map[string]string{"/data/tasks/a": "/data/tasks/a/work/my set", "/data/tasks/ab": "/data/tasks/ab",
		"/data/tasks/b": "", "/data/tasks/a/work/my": "", "/data/tasks/a/work/my set": "/data/tasks/a/work/my set"} {
		if got := findMountUnder(table, dir); got != want {
			t.Errorf("findMountUnder(%s) = %q, want %q", dir, got, want)
		}
	}
}

func TestMountTableCacheTracksMountsAndUnmounts(t *testing.T) {
	dir := t.TempDir()
	at := filepath.Join(dir, "in it")
	if err := os.Mkdir(at, 0o755); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		for range 2 {
			if err := CheckNoMountsUnder(dir); err != nil {
				t.Fatal(err)
			}
		}
		if err := unix.Mount("tmpfs", at, "tmpfs", 0, "size=4k"); err != nil {
			t.Skip("nothing can be mounted here: ", err)
		}
		for range 2 {
			if CheckNoMountsUnder(dir) == nil {
				t.Error("CheckNoMountsUnder() = nil for a directory with a mount, want an error")
			}
		}
		if err := unix.Unmount(at, 0); err != nil {
			t.Fatal(err)
		}
	}
	if err := CheckNoMountsUnder(dir); err != nil {
		t.Error(err)
	}
}

func TestMountTableIsParsedIntoMountPoints(t *testing.T) {
	const root = "22 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n"
	const data = "23 22 0:40 / /data rw - tmpfs tmpfs rw\n"
	for _, tt := range []struct {
		name, table string
		want        []string
	}{
		{"empty", "", nil},
		{"valid", root + data, []string{"/", "/data"}},
		{"escaped path", `23 22 0:40 / /my\040set rw - tmpfs tmpfs rw`, []string{"/my set"}},
		{"malformed line", root + "invalid\n" + data, []string{"/", "/data"}},
		{"truncated table", root + data[:20], []string{"/"}},
		{"long line", "24 22 0:41 / /o rw - overlay overlay " + strings.Repeat("x", 1<<16) + "\n" + data, []string{"/o", "/data"}},
	} {
		var got []string
		for _, m := range ParseMounts(tt.table) {
			got = append(got, m.Mountpoint)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: parsing the mount table returned %q, want %q", tt.name, got, tt.want)
		}
	}
}

// BenchmarkFindMountUnder searches a table of 200 mounts for a directory that contains none.
func BenchmarkFindMountUnder(b *testing.B) {
	const dir = "/data/tasks/a"
	table := strings.Repeat("23 22 0:40 / /run/containers/rootfs rw,relatime shared:1 - tmpfs tmpfs rw\n", 200)
	b.Run("scan", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			findMountUnder(table, dir)
		}
	})
	b.Run("library", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			if _, err := mountinfo.GetMountsFromReader(strings.NewReader(table), mountinfo.PrefixFilter(dir)); err != nil {
				b.Fatal(err)
			}
		}
	})
}
