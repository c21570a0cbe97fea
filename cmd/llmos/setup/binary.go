package setup

import (
	"archive/tar"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// This file finds and reads the binaries to install.

// Binary is a Linux build of llmos on the local machine.
type Binary struct {
	path string // of the binary, or of a release archive
	arch string
	sum  string // SHA-256 in hex
}

// releasePatterns match the binaries in the output of `make release` and `make packages`, and in
// unpacked release archives.
var releasePatterns = []string{"llmos", "bin/llmos", "linux-*/llmos", "llmos-*-linux-*/bin/llmos", "llmos-*-linux-*.tar.gz"}

// LoadBinaries returns at most one binary for each architecture. Each path is a binary, a release
// archive or a release directory.
func LoadBinaries(paths []string) ([]Binary, error) {
	const hint = "set --binary to a Linux build of llmos, a release archive (.tar.gz) or a release directory"
	var binaries []Binary
	for _, path := range paths {
		files := []string{path}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			files = nil
			for _, pattern := range releasePatterns {
				matches, _ := fs.Glob(os.DirFS(path), pattern) // the patterns are valid
				for _, match := range matches {
					files = append(files, filepath.Join(path, filepath.FromSlash(match)))
				}
			}
		}
		found := false
		for _, file := range files {
			b := Binary{path: file}
			if err := b.read(b.identify); errors.Is(err, errNotLinux) && len(files) > 1 {
				continue // the client for this machine can be in the same directory
			} else if err != nil {
				return nil, invalidf("cannot use %s: %w", file, err).Hint(hint)
			}
			found = true
			if other := binaryFor(binaries, b.arch); other == nil {
				binaries = append(binaries, b)
			} else if other.sum != b.sum {
				return nil, invalidf("%s and %s are different binaries for linux/%s", other.path, file, b.arch).Hint("pass one file for each architecture to --binary")
			}
		}
		if !found {
			return nil, invalidf("the directory %s contains no llmos binary for Linux", path).Hint(hint)
		}
	}
	return binaries, nil
}

func binaryFor(binaries []Binary, arch string) *Binary {
	for i := range binaries {
		if binaries[i].arch == arch {
			return &binaries[i]
		}
	}
	return nil
}

var errNotLinux = errors.New("the file is not a Linux binary for amd64 or arm64")

// identify sets the architecture and the checksum from the binary's content.
func (b *Binary) identify(content io.Reader) error {
	const machineOffset = 18 // of e_machine in the ELF header
	hash := sha256.New()
	header := make([]byte, machineOffset+2)
	if _, err := io.ReadFull(io.TeeReader(content, hash), header); err != nil || string(header[:4]) != "\x7fELF" {
		return errNotLinux
	}
	if b.arch = map[uint16]string{62: "amd64", 183: "arm64"}[binary.LittleEndian.Uint16(header[machineOffset:])]; b.arch == "" {
		return errNotLinux
	}
	_, err := io.Copy(hash, content)
	b.sum = hex.EncodeToString(hash.Sum(nil))
	return err
}

// read calls use with the binary's content.
func (b *Binary) read(use func(io.Reader) error) error {
	f, err := os.Open(b.path)
	if err != nil {
		return errors.Unwrap(err) // the callers name the file
	}
	defer f.Close()
	if !strings.HasSuffix(b.path, ".tar.gz") {
		return use(f)
	}
	unzipped, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	for archive := tar.NewReader(unzipped); ; {
		entry, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return errors.New("the archive does not contain bin/llmos")
		} else if err != nil {
			return err
		}
		if strings.HasSuffix("/"+entry.Name, "/bin/llmos") {
			return use(archive)
		}
	}
}
