package procfs

import (
	"fmt"
	"os"
	"strings"
	"sync"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// CheckNoMountsUnder returns an error if a file system is mounted at or below dir. Call it before
// deleting a task directory: a task running as root may have left a mount behind, and a recursive
// delete would erase the mounted data.
func CheckNoMountsUnder(dir string) error {
	table, err := selfMounts.read()
	if err != nil {
		return fmt.Errorf("cannot read the mount table: %w", err)
	}
	if at := findMountUnder(table, dir); at != "" {
		return fmt.Errorf("a file system is mounted at %s: unmount it first", at)
	}
	return nil
}

// MountsUnder returns the mount points at or below dir in the mount namespace of this process.
func MountsUnder(dir string) (points []string, err error) {
	table, err := selfMounts.read()
	if err != nil {
		return nil, fmt.Errorf("cannot read the mount table: %w", err)
	}
	if findMountUnder(table, dir) == "" {
		return nil, nil
	}
	for line := range strings.Lines(table) {
		if point := findMountUnder(line, dir); point != "" {
			points = append(points, point)
		}
	}
	return points, nil
}

const selfMountinfoPath = "/proc/self/mountinfo"

// selfMounts caches the mount table of this process. Generating the table takes the kernel longer
// than deleting a short task's files. The kernel reports changes to the table through poll(2).
var selfMounts mountTableCache

type mountTableCache struct {
	mu   sync.Mutex
	open bool
	fd   int // mountinfo descriptor, used only to poll for changes
	text string
}

// read returns the current mount table, rereading the file only after a change.
func (c *mountTableCache) read() (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.open {
		fd, err := unix.Open(selfMountinfoPath, unix.O_RDONLY|unix.O_CLOEXEC, 0) // avoid package os: the Go poller would consume the change event
		if err != nil {
			return "", err
		}
		c.open, c.fd = true, fd
	}
	same, err := unix.Poll([]unix.PollFd{{Fd: int32(c.fd), Events: unix.POLLPRI}}, 0)
	if c.text != "" && err == nil && same == 0 {
		return c.text, nil
	}
	text, err := os.ReadFile(selfMountinfoPath)
	c.text = string(text)
	return c.text, err
}

// mountPathUnescaper decodes the octal escapes in mountinfo paths.
var mountPathUnescaper = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// findMountUnder returns a mount point at or below dir from a table in mountinfo format, or "" if
// there is none. It scans the table in place because it runs at every task exit and the table can
// be long. ParseMounts allocates several times per line; BenchmarkFindMountUnder compares the two.
func findMountUnder(table, dir string) string {
	const pathField = 4
	inside := dir + "/"
	for line := range strings.Lines(table) {
		for range pathField {
			_, line, _ = strings.Cut(line, " ")
		}
		path, _, _ := strings.Cut(line, " ")
		if strings.Contains(path, `\`) {
			path = mountPathUnescaper.Replace(path)
		}
		if path == dir || strings.HasPrefix(path, inside) {
			return path
		}
	}
	return ""
}

// ParseMounts parses the contents of a /proc/PID/mountinfo file. It skips malformed and truncated
// lines, so that one such line does not hide the other mounts.
func ParseMounts(table string) []*mountinfo.Info {
	if mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(table), nil); err == nil {
		return mounts
	}
	// The library rejects the whole input if one line is invalid.
	var mounts []*mountinfo.Info
	for line := range strings.Lines(table) {
		if parsed, err := mountinfo.GetMountsFromReader(strings.NewReader(line), nil); err == nil {
			mounts = append(mounts, parsed...)
		}
	}
	return mounts
}
