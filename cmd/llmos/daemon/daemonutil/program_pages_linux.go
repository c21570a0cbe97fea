package daemonutil

import (
	"fmt"
	"os"
	"reflect"
	"strings"

	"golang.org/x/sys/unix"
)

// unmapProgramPages removes the unmodified pages of the executable from the resident set. Linux
// maps 16 pages or more on every fault, so startup maps most of the binary, including the code of
// the server and the CLI. The kernel reclaims unmapped pages first, and maps a page again on its
// next use.
func unmapProgramPages() {
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		return
	}
	for _, m := range cleanProgramMappings(string(smaps), reflect.ValueOf(unmapProgramPages).Pointer()) {
		// With huge pages, a few faults would map the whole binary again.
		for _, advice := range []uintptr{unix.MADV_NOHUGEPAGE, unix.MADV_DONTNEED} {
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.start, m.end-m.start, advice)
		}
	}
}

// mapping is an address range of a process.
type mapping struct{ start, end uintptr }

// cleanProgramMappings returns the read-only mappings of the file whose code includes the address
// code. It omits mappings with modified pages, such as relocations, which unmapping would discard.
func cleanProgramMappings(smaps string, code uintptr) []mapping {
	var (
		current       mapping
		file, program string // device and inode
		clean         bool
		byFile        = map[string][]mapping{}
	)
	for line := range strings.Lines(smaps) {
		switch f := strings.Fields(line); {
		case len(f) >= 5 && !strings.HasSuffix(f[0], ":"):
			_, err := fmt.Sscanf(f[0], "%x-%x", &current.start, &current.end)
			file, clean = f[3]+" "+f[4], err == nil && f[4] != "0" && !strings.Contains(f[1], "w")
			if clean && current.start <= code && code < current.end {
				program = file
			}
		case len(f) == 3 && (f[0] == "Anonymous:" || f[0] == "Swap:"):
			if clean = clean && f[1] == "0"; clean && f[0] == "Swap:" { // Swap follows Anonymous
				byFile[file] = append(byFile[file], current)
			}
		}
	}
	return byFile[program]
}
