package envbuild

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// The parts of a node that a wheel can depend on.
const (
	pathInput           = "path:"           // a file, or the headers and libraries in one directory
	headersInput        = "headers:"        // the files below a directory
	systemPackagesInput = "system-packages" // the versions of the system's development packages
)

// maxNodeFiles limits the directory entries that one digest covers.
const maxNodeFiles = 200_000

// listSystemPackages prints the development packages, which contain the system's static libraries.
const listSystemPackages = `{ dpkg-query -W '*-dev' | awk 'NF > 1'; rpm -qa '*-devel' '*-static'; } | LC_ALL=C sort`

var (
	developmentFile = lazyregexp.New(`\.(h|hh|hpp|hxx|cuh|a|so|pc|cmake)$|^version\.(json|txt)$`)
	// systemLibraryDir matches the directories that systemPackagesInput covers.
	systemLibraryDir = lazyregexp.New(`^(/usr)?/lib(64|/\w+-linux-\w+)?$`)
)

// nodeDigester computes digests of a node's files. The digests cover content, because equal nodes
// have different file times. It is safe for concurrent use.
type nodeDigester struct {
	files sync.Map // digests by fileVersion
}

type fileVersion struct {
	path    string
	size    int64
	changed syscall.Timespec
}

// digest returns the digest of an input, or "" if the input has no files.
func (d *nodeDigester) digest(ctx context.Context, input string) (string, error) {
	if input == systemPackagesInput {
		out, err := exec.CommandContext(ctx, "/bin/sh", "-c", listSystemPackages).Output()
		return envspec.Digest(out), err
	}
	_, top, _ := strings.Cut(input, ":")
	if isRegularFile(top) || systemLibraryDir().MatchString(filepath.Clean(top)) {
		return d.digestFile(top), nil
	}
	return d.digestDirectory(top, strings.HasPrefix(input, headersInput))
}

func (d *nodeDigester) digestDirectory(top string, isRecursive bool) (string, error) {
	var parts []string
	visited := map[string]bool{}
	count := 0
	for queue := []string{top}; len(queue) > 0; queue = queue[1:] {
		target, err := filepath.EvalSymlinks(queue[0])
		if err != nil || visited[target] {
			continue
		}
		visited[target] = true
		entries, _ := os.ReadDir(target) // a compiler cannot read the directory either
		if count += len(entries); count > maxNodeFiles {
			return "", fmt.Errorf("its build uses the directory %s, which has more than %d files", top, maxNodeFiles)
		}
		for _, e := range entries {
			file := filepath.Join(queue[0], e.Name())
			switch {
			case isRecursive && !isRegularFile(file):
				queue = append(queue, file)
			case isRecursive || developmentFile().MatchString(e.Name()):
				parts = append(parts, file, d.digestFile(file))
			}
		}
	}
	if len(parts) == 0 {
		return "", nil
	}
	return envspec.Digest(parts), nil
}

// digestFile returns the digest of a regular file, or "". A private file can contain credentials,
// so its change time replaces its content.
func (d *nodeDigester) digestFile(file string) string {
	var stat syscall.Stat_t
	if syscall.Stat(file, &stat) != nil || stat.Mode&syscall.S_IFMT != syscall.S_IFREG {
		return ""
	}
	if stat.Mode&(syscall.S_IRGRP|syscall.S_IROTH) == 0 {
		return fmt.Sprint(stat.Ctim.Nano())
	}
	version := fileVersion{file, stat.Size, stat.Ctim}
	if digest, ok := d.files.Load(version); ok {
		return digest.(string)
	}
	digest := digestFile(file)
	d.files.Store(version, digest)
	return digest
}

func isRegularFile(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular()
}
