package sysfs

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

const (
	unknown          = -1
	maxFileBytes     = 64 << 10 // maximum size of a sysfs file that is read
	maxDevices       = 64       // maximum devices per vendor on one host
	maxPCIePathBytes = 256
)

// rootFS reads kernel files under a root directory, which is "/" except in tests.
type rootFS string

func (r rootFS) path(parts ...string) string {
	return filepath.Join(append([]string{string(r)}, parts...)...)
}

// readText returns the trimmed contents of a small file, or "" if the file cannot be read.
func (r rootFS) readText(parts ...string) string {
	f, err := os.Open(r.path(parts...))
	if err != nil {
		return ""
	}
	defer f.Close()
	b := make([]byte, maxFileBytes)
	n, _ := f.Read(b)
	return strings.TrimSpace(string(b[:n]))
}

// readInt reads a file that contains one decimal or 0x-prefixed integer.
func (r rootFS) readInt(parts ...string) (int64, bool) {
	n, err := strconv.ParseInt(r.readText(parts...), 0, 64)
	return n, err == nil
}

// readFirstMatchInt reads an integer from the first file that matches a glob pattern.
func (r rootFS) readFirstMatchInt(parts ...string) (int64, bool) {
	files, err := filepath.Glob(r.path(parts...))
	if err != nil || len(files) == 0 {
		return 0, false
	}
	n, err := strconv.ParseInt(strings.TrimSpace(readFile(files[0])), 0, 64)
	return n, err == nil
}

func readFile(path string) string {
	b, err := os.ReadFile(path)
	if err != nil || len(b) > maxFileBytes {
		return ""
	}
	return string(b)
}

// listDir returns the entry names of a directory, or nil on error.
func (r rootFS) listDir(parts ...string) []string {
	entries, err := os.ReadDir(r.path(parts...))
	if err != nil {
		return nil
	}
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// linkTargetName returns the base name of a symlink's target, or "" on error.
func (r rootFS) linkTargetName(parts ...string) string {
	path, err := filepath.EvalSymlinks(r.path(parts...))
	if err != nil {
		return ""
	}
	return filepath.Base(path)
}

// readProperties parses a KFD file of `name number` lines.
func (r rootFS) readProperties(parts ...string) map[string]uint64 {
	out := map[string]uint64{}
	for line := range strings.Lines(r.readText(parts...)) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		if n, err := strconv.ParseUint(value, 10, 64); ok && err == nil {
			out[name] = n
		}
	}
	return out
}

const pciDevices = "sys/bus/pci/devices"

// numaNode returns the NUMA node of a PCI device, or -1 if unknown.
func (r rootFS) numaNode(address string) int32 {
	n, ok := r.readInt(pciDevices, address, "numa_node")
	if !ok || n < 0 || n > 1<<16 {
		return unknown
	}
	return int32(n)
}

// pciePath returns the bridges from the PCI root to a device.
func (r rootFS) pciePath(address string) string {
	path, err := filepath.EvalSymlinks(r.path(pciDevices, address))
	if err != nil {
		return ""
	}
	i := strings.Index(path, "/pci")
	if i < 0 || len(path)-i > maxPCIePathBytes {
		return ""
	}
	return filepath.Dir(path[i+1:])
}

// pciBARSize returns the size of a PCI device's BAR, or 0 if the BAR is unused. Each line of the
// resource file holds start, end and flags (Linux: Documentation/PCI/sysfs-pci.rst).
func (r rootFS) pciBARSize(address string, index int) int64 {
	lines := strings.Split(r.readText(pciDevices, address, "resource"), "\n")
	if index >= len(lines) {
		return 0
	}
	words := strings.Fields(lines[index])
	if len(words) < 2 {
		return 0
	}
	start, err1 := strconv.ParseUint(words[0], 0, 63)
	end, err2 := strconv.ParseUint(words[1], 0, 63)
	if err1 != nil || err2 != nil || end <= start {
		return 0
	}
	return int64(end - start + 1)
}

// withMemorySuffix appends the memory size to a model name, as in "MI300X-192GB".
func withMemorySuffix(model string, bytes int64) string {
	if bytes <= 0 {
		return model
	}
	return fmt.Sprintf("%s-%dGB", model, (bytes+1<<30-1)>>30)
}

// hyphenate replaces spaces, underscores and slashes in name with hyphens.
func hyphenate(name string) string {
	return strings.Join(strings.FieldsFunc(name, func(r rune) bool { return r == ' ' || r == '_' || r == '/' }), "-")
}
