package apptainer

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// An image starts with a header of headerBytes, followed by a tar archive. As in SIF, the header
// has a shebang line and a magic string.
const (
	headerBytes = 512
	header      = "#!/usr/bin/env run-singularity\n\x00SIF_MAGIC\x00"
)

// tools lists the busybox commands that an image provides.
var tools = strings.Fields("sh cat echo env grep id ls mkdir mount pwd sleep touch true kill ps head")

// WriteImage writes an image that contains busybox, sets the environment variables FROM and BOTH,
// and has an entrypoint that prints its arguments.
func WriteImage(path string) error {
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		return fmt.Errorf("%w (Debian: busybox-static)", err)
	}
	program, err := os.ReadFile(busybox)
	if err != nil {
		return err
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.WriteString(header + strings.Repeat("\x00", headerBytes-len(header))); err != nil {
		return err
	}
	w := tar.NewWriter(file)
	for name, data := range map[string]string{"bin/busybox": string(program), imageEnv: "export FROM=\"image\"\nexport BOTH=\"image\"\n",
		".singularity.d/runscript": "#!/bin/sh\necho entry point: \"$@\"\n", "etc/passwd": "root:x:0:0::/:/bin/sh\n"} {
		err = errors.Join(err, w.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o755, Size: int64(len(data))}))
		_, werr := io.WriteString(w, data)
		err = errors.Join(err, werr)
	}
	for _, name := range tools {
		err = errors.Join(err, w.WriteHeader(&tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox"}))
	}
	return errors.Join(err, w.Close())
}

// RegistryPath returns the path where the fake installed in dir looks for the named registry image.
func RegistryPath(dir, name string) string {
	return filepath.Join(dir, url.PathEscape(name)+".registry")
}

// pullImage copies the named image from the fake registry to a file.
func pullImage(into, name string) error {
	name, ofRegistry := strings.CutPrefix(name, "docker://")
	data, err := os.ReadFile(RegistryPath(filepath.Dir(os.Args[0]), name))
	if err != nil || !ofRegistry {
		return fmt.Errorf("while making image from oci registry: reading manifest %s: manifest unknown", name)
	}
	return os.WriteFile(into, data, 0o755)
}

// unpackImage extracts the image at path into dir.
func unpackImage(path, dir string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	start := make([]byte, headerBytes)
	if _, err := io.ReadFull(file, start); err != nil || !strings.HasPrefix(string(start), header) {
		return errors.New("image format not recognized")
	}
	for r := tar.NewReader(file); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		at := filepath.Join(dir, h.Name)
		if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			return err
		}
		if h.Typeflag == tar.TypeSymlink {
			if err := os.Symlink(h.Linkname, at); err != nil {
				return err
			}
			continue
		}
		data, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		if err := os.WriteFile(at, data, fs.FileMode(h.Mode)); err != nil {
			return err
		}
	}
}
