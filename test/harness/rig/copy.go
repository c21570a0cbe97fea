package rig

import (
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
)

// Clone returns an unstarted process with the same arguments as p, but with a new address and a
// sibling data directory called name.
func (p *Process) Clone(name string) (*Process, error) {
	port, err := FreePort()
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(p.DataDir)
	twin := &Process{Name: name, Kind: p.Kind, Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(port)), DataDir: filepath.Join(dir, name),
		LogFile: filepath.Join(dir, name+".log"), program: p.program, argv: slices.Clone(p.argv)}
	for i, arg := range twin.argv {
		switch arg {
		case p.DataDir:
			twin.argv[i] = twin.DataDir
		case p.Addr:
			twin.argv[i] = twin.Addr
		}
	}
	return twin, nil
}

// StartWith starts the process with extra arguments that apply only to this start.
func (p *Process) StartWith(args ...string) error {
	kept := p.argv
	defer func() { p.argv = kept }()
	p.argv = append(slices.Clone(kept), args...)
	return p.Start()
}

// CopyDir replaces the directory to with a copy of from, using cp -a.
func CopyDir(from, to string) error {
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	return exec.Command("cp", "-a", from, to).Run()
}

// OverwriteDir makes the contents of the directory to match from. Existing files are overwritten in
// place and keep their inodes, as when a file system snapshot is rolled back.
func OverwriteDir(from, to string) error {
	if err := filepath.WalkDir(to, func(path string, d fs.DirEntry, err error) error {
		rel, _ := filepath.Rel(to, path)
		if _, gone := os.Lstat(filepath.Join(from, rel)); err == nil && gone != nil {
			if err := os.RemoveAll(path); err != nil {
				return err
			}
			if d.IsDir() {
				return filepath.SkipDir
			}
		}
		return err
	}); err != nil {
		return err
	}
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, _ := filepath.Rel(from, path)
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o700)
		}
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(to, rel), content, 0o600)
	})
}
