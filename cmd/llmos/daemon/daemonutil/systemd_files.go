package daemonutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	units "llmos/deploy/systemd"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file generates the files that install a systemd unit, and restores the previous files if the
// unit does not start.

// Paths used by unit files. A unit in localUnitDir overrides a unit in packagedUnitDir.
const (
	packagedUnitDir       = "/usr/lib/systemd/system"
	localUnitDir          = "/etc/systemd/system"
	defaultExecutablePath = "/usr/local/bin/llmos" // as written in the embedded units
	mountsDropIn          = "llmos-mounts.conf"
)

// The server's unit hides privateDirs (PrivateTmp) and makes readOnlyDirs read-only (ProtectSystem).
var (
	privateDirs  = []string{"/tmp", "/var/tmp"}
	readOnlyDirs = []string{"/usr", "/boot", "/efi", "/etc"}
)

// unitFiles is the set of changes that an installation makes to the host.
type unitFiles struct {
	content  map[string]string // by path
	previous map[string][]byte // by path; nil for a file that did not exist

	linksSettings              bool // whether settingsLink has to be created
	settingsLink, settingsFile string
	wasEnabled                 bool
}

func (s *SystemdService) dropInPath() string {
	return filepath.Join(s.Root+localUnitDir, s.unitName()+".d", mountsDropIn)
}

// planFiles returns the files to write. It changes nothing.
func (s *SystemdService) planFiles() (*unitFiles, error) {
	files := &unitFiles{content: map[string]string{s.dropInPath(): s.formatDropIn()}, previous: map[string][]byte{}}
	names := []string{s.unitName()}
	if s.Kind == "agent" {
		names = append(names, leaveUnitName)
	}
	for _, name := range names {
		text, err := s.formatUnit(name)
		if err != nil {
			return nil, err
		} else if text != "" {
			files.content[filepath.Join(s.Root+localUnitDir, name)] = text
		}
	}
	return files, s.planSettingsLink(files)
}

// planSettingsLink makes the system's settings file a link to the file that --config names. The unit,
// later installations and `llmos agent config` then all find that file without a flag.
func (s *SystemdService) planSettingsLink(files *unitFiles) error {
	if s.ConfigPath == "" {
		return nil
	}
	link := filepath.Join(s.Root+systemConfigDir, s.Kind+".yaml")
	if _, err := os.Lstat(link); errors.Is(err, fs.ErrNotExist) {
		files.linksSettings = s.ConfigPath != filepath.Join(s.DataDir, savedSettingsFile)
		files.settingsLink, files.settingsFile = link, s.ConfigPath
		return nil
	}
	current, currentErr := os.Stat(link)
	named, namedErr := os.Stat(s.ConfigPath)
	if currentErr != nil || namedErr != nil || !os.SameFile(current, named) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the unit would ignore --config %s, because it reads its settings from %s; nothing was changed", s.ConfigPath, link).
			Hint("move %s away, or omit --config", link)
	}
	return nil
}

// formatUnit returns the text of a local unit file. It returns "" if a packaged unit exists and the
// data directory is the default.
func (s *SystemdService) formatUnit(name string) (string, error) {
	text, err := units.Units.ReadFile(name)
	if err != nil {
		return "", err
	}
	defaultDataDir := "/var/lib/llmos/" + s.Kind
	if _, err := os.Stat(filepath.Join(s.Root+packagedUnitDir, name)); err == nil && s.DataDir == defaultDataDir {
		return "", nil
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	return strings.NewReplacer(defaultExecutablePath+" ", quoteUnitArg(s.Executable)+" ", "--data-dir "+defaultDataDir, "--data-dir "+quoteUnitArg(s.DataDir)).Replace(string(text)), nil
}

// formatDropIn makes the unit wait for the file systems that the process uses, and lets the server
// write to its paths. Ordering after remote-fs.target is not enough, because that target does not
// wait for nofail mounts.
func (s *SystemdService) formatDropIn() string {
	text := "# llmos service install overwrites this file.\n[Unit]\n"
	for _, path := range slices.Concat([]string{s.DataDir}, s.Mounts) {
		text += "RequiresMountsFor=" + quoteUnitValue(path) + "\n"
	}
	section := "[Service]\n"
	for _, path := range slices.Concat([]string{s.DataDir}, s.Writable) {
		if s.Kind == "server" && isWithinAny(path, readOnlyDirs) {
			text += section + "ReadWritePaths=" + quoteUnitValue("-"+path) + "\n" // "-" allows a missing path
			section = ""
		}
	}
	return text
}

// CheckServerUnitPath returns an error if the sandbox of the server's unit hides an absolute path.
// what names the path in the error.
func CheckServerUnitPath(what, path string) error {
	if !isWithinAny(path, privateDirs) {
		return nil
	}
	return invalidInputf("the server's systemd unit cannot use %s %s, because the unit has its own temporary directories; nothing was changed", what, path).
		Hint("use a path outside %s", strings.Join(privateDirs, " and "))
}

// isWithinAny reports whether path, or the path that its symbolic links lead to, is in one of dirs.
func isWithinAny(path string, dirs []string) bool {
	paths := []string{path}
	for existing := path; existing != filepath.Dir(existing); existing = filepath.Dir(existing) {
		if resolved, err := filepath.EvalSymlinks(existing); err == nil {
			paths = append(paths, resolved)
			break
		}
	}
	return slices.ContainsFunc(dirs, func(dir string) bool {
		return slices.ContainsFunc(paths, func(p string) bool { return p == dir || strings.HasPrefix(p, dir+"/") })
	})
}

func (f *unitFiles) write() error {
	for path, text := range f.content {
		old, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		f.previous[path] = old
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return err
		}
	}
	if !f.linksSettings {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(f.settingsLink), 0o755); err != nil {
		return err
	}
	return os.Symlink(f.settingsFile, f.settingsLink)
}

// restore undoes write.
func (f *unitFiles) restore() (err error) {
	for path, old := range f.previous {
		if old != nil {
			err = errors.Join(err, os.WriteFile(path, old, 0o644))
		} else if removeErr := os.Remove(path); !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	if target, _ := os.Readlink(f.settingsLink); f.linksSettings && target == f.settingsFile {
		err = errors.Join(err, os.Remove(f.settingsLink))
	}
	return err
}

// quoteUnitArg quotes an argument of a command line in a unit file, where systemd also expands $.
func quoteUnitArg(word string) string { return quoteUnitValue(strings.ReplaceAll(word, "$", "$$")) }

// quoteUnitValue quotes one word of a setting in a unit file. It also escapes %, which systemd
// would expand.
func quoteUnitValue(word string) string {
	word = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "%", "%%").Replace(word)
	if strings.ContainsAny(word, " \t'\"\\;") {
		return `"` + word + `"`
	}
	return word
}
