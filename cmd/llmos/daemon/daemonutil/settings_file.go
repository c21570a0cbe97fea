package daemonutil

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/textfile/open"
)

// This file locates the settings file of a server or an agent, and saves the flags of the first
// start in the data directory. Only one file applies at a time. Package daemonconfig defines the
// format.

const (
	systemConfigDir     = "/etc/llmos"  // for server.yaml and agent.yaml, written by administrators
	savedSettingsFile   = "config.yaml" // in the data directory
	savedSettingsHeader = "llmos saved these settings from the flags of the first start. Each key is a flag name.\n" +
		"Flags and environment variables override this file. To change a setting, edit this file or start with --save."
)

// SettingsFile is the settings file of a server or an agent.
type SettingsFile struct {
	Path      string // empty if there is no file
	savedPath string // path in the data directory; the file may not exist
	flags     *pflag.FlagSet
	entries   []daemonconfig.Entry
}

// SettingsOptions configures LoadSettings.
type SettingsOptions struct {
	Kind            string                 // "server" or "agent"
	ConfigPath      string                 // value of --config, or empty
	Save            bool                   // value of --save
	DataDir         func() (string, error) // called after the system file, which may set --data-dir, is applied
	SystemConfigDir string                 // overrides /etc/llmos in tests
}

// LoadSettings locates the settings file and uses it to fill in unset flags. The order of
// precedence is --config, the file in /etc/llmos, and the file in the data directory.
func LoadSettings(ctx context.Context, flags *pflag.FlagSet, o SettingsOptions) (*SettingsFile, error) {
	f := &SettingsFile{flags: flags, Path: o.ConfigPath}
	if f.Path == "" {
		f.Path = filepath.Join(systemConfigDir, o.Kind+".yaml")
		if o.SystemConfigDir != "" {
			f.Path = filepath.Join(o.SystemConfigDir, o.Kind+".yaml")
		}
	}
	found, err := f.readAndApply(ctx, o.ConfigPath != "")
	if err != nil {
		return nil, err
	}
	dir, err := o.DataDir()
	if err != nil {
		return nil, err
	}
	f.savedPath = filepath.Join(dir, savedSettingsFile)
	if found {
		if o.Save && f.Path != f.savedPath {
			return nil, invalidInputf("--save would have no effect: it writes to %s, but %s is used instead of that file", f.savedPath, f.Path).Hint("add the settings to %s manually", f.Path)
		}
		return f, nil
	}
	f.Path = f.savedPath
	if found, err = f.readAndApply(ctx, false); !found {
		f.Path = ""
	}
	return f, err
}

func invalidInputf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// readAndApply reads the file and sets the flags. A missing file is an error only if named is true.
func (f *SettingsFile) readAndApply(ctx context.Context, named bool) (found bool, err error) {
	src, err := open.ReadFile(ctx, f.Path, daemonconfig.MaxFileBytes)
	if !named && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) && filepath.Base(f.Path) == savedSettingsFile) {
		return false, nil // opening an inaccessible data directory later gives a clearer error
	}
	var parseErr *fault.Error
	switch {
	case errors.As(err, &parseErr):
		at := f.Path
		if parseErr.Fault.Line > 0 {
			at = fmt.Sprintf("%s:%d", at, parseErr.Fault.Line)
		}
		return false, parseErr.At(at, 0)
	case err != nil:
		return false, invalidInputf("cannot read the settings file: %w", err).Hint("choose another file with --config")
	}
	if f.entries, err = daemonconfig.ParseFile(f.flags, f.Path, src); err != nil {
		return false, err
	}
	return true, daemonconfig.ApplyFileEntries(f.flags, f.Path, f.entries)
}

// Changes describes the command-line flags that differ from the settings file. It returns "" if
// there are none.
func (f *SettingsFile) Changes() string {
	return daemonconfig.DescribeChanges(f.entries, daemonconfig.PersistableEntries(f.flags, absPathIfExists))
}

// IsManaged reports whether the file belongs to the administrator, so that --save cannot change it.
func (f *SettingsFile) IsManaged() bool { return f.Path != "" && f.Path != f.savedPath }

// PersistFlags saves the command-line flags in the data directory if no settings file exists or
// save is true. Otherwise it logs the flags that differ from the file. Call it only after a
// successful start, so that invalid flags are not saved.
func (f *SettingsFile) PersistFlags(save bool, log *slog.Logger) {
	given := daemonconfig.PersistableEntries(f.flags, absPathIfExists)
	difference := daemonconfig.DescribeChanges(f.entries, given)
	switch {
	case difference == "":
		return
	case f.Path != "" && !save:
		log.Info("flags differ from the settings file and apply only to this start; use --save to store them", "flags", difference, "settings", f.Path)
		return
	}
	text, err := daemonconfig.MarshalFile(savedSettingsHeader, daemonconfig.MergeEntries(f.entries, given))
	if err == nil {
		err = atomicfile.Write(f.savedPath, text, 0o600)
	}
	if err != nil {
		log.Warn("failed to save flags to the settings file", "settings", f.savedPath, "error", err)
		return
	}
	log.Info("saved flags to the settings file for later starts", "flags", difference, "settings", f.savedPath)
}

// absPathIfExists returns text as an absolute path if text names an existing file or directory.
// Other values, such as "none" or s3://BUCKET, are returned unchanged.
func absPathIfExists(text string) string {
	if text == "" || strings.Contains(text, "://") {
		return text
	}
	if _, err := os.Stat(text); err != nil {
		return text
	}
	if path, err := filepath.Abs(text); err == nil {
		return path
	}
	return text
}
