// Probe describes its own process and the files of its root file system. Each line has the form "fact KEY<tab>VALUE".
package main

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
)

var (
	out         = bufio.NewWriter(os.Stdout)
	mountPoints = map[string]bool{}
	firstNames  = map[uint64]string{} // by inode
)

func report(kind, name string, value any) { fmt.Fprintf(out, "fact %s %q\t%v\n", kind, name, value) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	groups := must(os.Getgroups())
	slices.Sort(groups)
	report("process", "uid", os.Getuid())
	report("process", "gid", os.Getgid())
	report("process", "groups", slices.Compact(groups))
	report("process", "arguments", fmt.Sprintf("%q", os.Args))
	report("process", "directory", fmt.Sprintf("%q", must(syscall.Getwd())))
	for line := range strings.Lines(string(must(os.ReadFile("/proc/self/status")))) {
		if mask, found := strings.CutPrefix(line, "CapEff:"); found {
			report("process", "capabilities", strings.TrimSpace(mask))
		}
	}
	for _, entry := range os.Environ() {
		name, value, _ := strings.Cut(entry, "=")
		report("env", name, fmt.Sprintf("%q", value))
	}
	for line := range strings.Lines(string(must(os.ReadFile("/proc/self/mountinfo")))) {
		if name := strings.Fields(line)[4]; name != "/" {
			mountPoints[name] = true
			report("mount", name, true)
		}
	}
	describe("/")
	must(0, out.Flush())
}

func describe(name string) {
	info, err := os.Lstat(name)
	// An overlay can list the name of a whiteout, and the mode of the parent can deny access.
	if mountPoints[name] || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return
	}
	must(0, err)
	st := info.Sys().(*syscall.Stat_t)
	report("type", name, info.Mode().Type())
	report("mode", name, fmt.Sprintf("%o", st.Mode&0o7777))
	report("owner", name, fmt.Sprintf("%d:%d", st.Uid, st.Gid))
	report("time", name, info.ModTime().UnixNano())
	switch info.Mode().Type() {
	case fs.ModeSymlink:
		report("target", name, fmt.Sprintf("%q", must(os.Readlink(name))))
	case fs.ModeDir:
		describeAttributes(name)
		children, err := os.ReadDir(name)
		report("error", name, errors.Unwrap(err))
		for _, child := range children {
			describe(path.Join(name, child.Name()))
		}
	case 0:
		describeAttributes(name)
		data, err := os.ReadFile(name)
		report("error", name, errors.Unwrap(err))
		report("data", name, fmt.Sprintf("%d bytes, %.8x", st.Size, sha256.Sum256(data)))
		if firstNames[st.Ino] == "" {
			firstNames[st.Ino] = name
		}
		report("inode", name, fmt.Sprintf("%q", firstNames[st.Ino]))
	}
}

func describeAttributes(name string) {
	buffer := make([]byte, 4096)
	size := must(syscall.Listxattr(name, buffer))
	var attributes []string
	for key := range strings.FieldsFuncSeq(string(buffer[:size]), func(r rune) bool { return r == 0 }) {
		size, _ := syscall.Getxattr(name, key, buffer) // an unreadable attribute has no value
		attributes = append(attributes, key+"="+string(buffer[:max(size, 0)]))
	}
	slices.Sort(attributes)
	report("attributes", name, fmt.Sprintf("%q", attributes))
}
