package envbuild

import (
	"archive/zip"
	"bufio"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file finds the headers, libraries and other files of the node that a wheel was built against.

var (
	absolutePath = lazyregexp.New(`(?:^|[\s"'=:;,(]|-[IL])(/[\w.+@/-]+)`)
	// searchFlag matches a compiler flag with a directory for headers or libraries, or a static library.
	searchFlag = lazyregexp.New(`(?:-I|-isystem|-iquote|-idirafter)[\s"']*(/[\w.+@/-]+)|-L[\s"']*(/[\w.+@/-]+)|\s(/[\w.+@/-]+\.a)\b`)
	// resolvedLibrary matches a line of ldd's output.
	resolvedLibrary = lazyregexp.New(`(?m)\s(/.*) \(0x`)
	// volatilePath matches the system's state, the installers' temporary directories, and the GPU
	// driver, whose interface is stable.
	volatilePath = lazyregexp.New(`^/(proc|sys|dev|run|etc)(/|$)|/pip-[a-z-]+-\w{8}(/|$)|/\.?llmos-build-|/lib(cuda\.so|nvidia-)`)
)

// generatedBuildFiles have the compiler commands of ninja, CMake and configure scripts.
var generatedBuildFiles = []string{"build.ninja", "flags.make", "link.txt", "Makefile"}

// cudaHome returns the directory of the CUDA toolkit.
func cudaHome(variables map[string]string) string {
	return cmp.Or(variables["CUDA_HOME"], variables["CUDA_PATH"], "/usr/local/cuda")
}

// isNodePath reports whether a path belongs to the node, and not to the task or its packages.
func (s *wheelServer) isNodePath(file string, r wheelRequest) bool {
	contains := func(dir string) bool { return dir != "" && dir != "/tmp" && envspec.IsBelow(file+"/.", dir) }
	own := []string{s.root, s.workdir, r.Source, r.Variables["TMPDIR"], r.Variables["XDG_CACHE_HOME"], r.Variables[envspec.SecretsVariable]}
	return filepath.IsAbs(file) && !volatilePath().MatchString(file) && !slices.ContainsFunc(own, contains)
}

// nodeInputs is a set of names for nodeDigester.digest.
type nodeInputs map[string]bool

// addPrefix adds a path that can be an installation prefix.
func (n nodeInputs) addPrefix(dir string) {
	n[pathInput+dir] = true
	n[pathInput+dir+"/lib"] = true
	n[pathInput+dir+"/lib64"] = true
	n[headersInput+dir+"/include"] = true
}

// addFlags adds the paths of the compiler flags in text.
func (n nodeInputs) addFlags(text string) {
	for _, match := range searchFlag().FindAllStringSubmatch(text, -1) {
		if match[1] != "" {
			n[headersInput+match[1]] = true
		} else {
			n[pathInput+match[2]+match[3]] = true
		}
	}
}

// addVariable adds the paths in an environment variable.
func (n nodeInputs) addVariable(name, value string) {
	n.addFlags(value)
	for _, match := range absolutePath().FindAllStringSubmatch(value, -1) {
		n.addPrefix(match[1])
		if name == "CPATH" || strings.Contains(name, "INCLUDE") {
			n[headersInput+match[1]] = true
		}
	}
}

// addBuildFiles adds the paths in the build files below dir.
func (n nodeInputs) addBuildFiles(dir string) error {
	return filepath.WalkDir(dir, func(file string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !slices.Contains(generatedBuildFiles, d.Name()) {
			return err
		}
		text, err := os.ReadFile(file)
		n.addFlags(string(text))
		return err
	})
}

// recordNode adds the digests of the node's files that a build can have used to its record.
func (s *wheelServer) recordNode(ctx context.Context, record *wheelRecord, r wheelRequest, o observations) error {
	libraries, isNative, err := s.neededLibraries(ctx, filepath.Join(r.Directory, record.Wheel), r)
	if err != nil {
		return err
	}
	inputs := nodeInputs{}
	for _, file := range slices.Concat(libraries, record.Scripts, o.lookups[fileLookup]) {
		inputs[pathInput+file] = true
	}
	for _, command := range o.lookups[commandLookup] {
		inputs.addFlags(command)
	}
	for _, file := range o.sourceScripts {
		text, _ := readStart(file) // the build can delete a script
		inputs.addFlags(string(text))
	}
	for _, name := range slices.AppendSeq(s.recordedVariables(*record, r), maps.Keys(s.keyVariables(r, nil))) {
		if !incidentalVariable().MatchString(name) && s.describeVariable(r, name) != "" {
			inputs.addVariable(name, r.Variables[name])
		}
	}
	if err := inputs.addBuildFiles(r.Source); err != nil {
		return err
	}
	for name := range inputs {
		_, file, _ := strings.Cut(name, ":")
		if !s.isNodePath(file, r) {
			delete(inputs, name)
		} else if s.secrets.occurIn(file) || s.secrets.hasPart(file) {
			return errors.New("its build uses a path that comes from a secret")
		}
	}
	if isNative {
		inputs[systemPackagesInput] = true
		inputs[headersInput+"/usr/include"] = true
		inputs.addPrefix("/usr/local")
		if cudaHome(r.Variables) == cudaHome(nil) { // addVariable has added any other toolkit
			inputs.addPrefix(cudaHome(nil))
		}
	}
	record.Node = map[string]string{}
	for name := range inputs {
		if record.Node[name], err = s.node.digest(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// matchesNode reports whether the node has the files that a record describes.
func (s *wheelServer) matchesNode(ctx context.Context, record wheelRecord) bool {
	for name, recorded := range record.Node {
		if digest, err := s.node.digest(ctx, name); err != nil || digest != recorded {
			return false
		}
	}
	return true
}

// neededLibraries returns the shared libraries that a wheel loads, and whether it has an ELF file.
func (s *wheelServer) neededLibraries(ctx context.Context, wheel string, r wheelRequest) (libraries []string, isNative bool, err error) {
	archive, err := zip.OpenReader(wheel)
	if err != nil {
		return nil, false, err
	}
	defer func() { _ = archive.Close() }()
	for _, member := range archive.File {
		file, err := extractELF(member, s.dir)
		if err != nil {
			return nil, false, err
		}
		if file == "" {
			continue
		}
		isNative = true
		cmd := exec.CommandContext(ctx, "ldd", file)
		cmd.Env = []string{"LD_LIBRARY_PATH=" + r.Variables["LD_LIBRARY_PATH"]}
		out, err := cmd.Output()
		_ = os.Remove(file) // the build deletes the directory
		// ldd exits with an error for a file that is linked statically.
		if cmd.ProcessState == nil {
			return nil, false, err
		}
		for _, match := range resolvedLibrary().FindAllSubmatch(out, -1) {
			libraries = append(libraries, string(match[1]))
		}
	}
	return libraries, isNative, nil
}

// extractELF copies an ELF file to dir, and returns the copy's path. It returns "" for other files.
func extractELF(member *zip.File, dir string) (string, error) {
	in, err := member.Open()
	if err != nil {
		return "", err
	}
	defer func() { _ = in.Close() }()
	content := bufio.NewReader(in)
	if magic, _ := content.Peek(len(elf.ELFMAG)); string(magic) != elf.ELFMAG {
		return "", nil
	}
	out, err := os.CreateTemp(dir, "elf-")
	if err != nil {
		return "", err
	}
	_, err = io.Copy(out, content)
	return out.Name(), errors.Join(err, out.Close())
}
