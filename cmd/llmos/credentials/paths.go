package credentials

import (
	"path/filepath"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ResolveClientDir returns the client directory. The order of precedence is flag,
// $LLMOS_CLIENT_DIR, $XDG_CONFIG_HOME/llmos and ~/.config/llmos.
func ResolveClientDir(env func(string) string, flag string) (string, error) {
	if flag != "" {
		return flag, nil
	}
	if dir := env("LLMOS_CLIENT_DIR"); dir != "" {
		return dir, nil
	}
	if dir := env("XDG_CONFIG_HOME"); dir != "" {
		return filepath.Join(dir, "llmos"), nil
	}
	if home := env("HOME"); home != "" {
		return filepath.Join(home, ".config", "llmos"), nil
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot determine the directory for your credentials: HOME is not set").Hint("set LLMOS_CLIENT_DIR")
}

// UserDataDir returns $XDG_DATA_HOME/llmos, or ~/.local/share/llmos if the variable is unset.
func UserDataDir(env func(string) string) (string, error) {
	if dir := env("XDG_DATA_HOME"); dir != "" {
		return filepath.Join(dir, "llmos"), nil
	}
	if home := env("HOME"); home != "" {
		return filepath.Join(home, ".local", "share", "llmos"), nil
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot determine the data directory: HOME is not set").Hint("set --data-dir")
}
