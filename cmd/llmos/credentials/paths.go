package credentials

import (
	"path/filepath"
	"runtime"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// DefaultClientDirHelp names this platform's default client directory in help texts.
var DefaultClientDirHelp = func() string {
	variable, below := userConfigDir(runtime.GOOS)
	if variable == "HOME" {
		return filepath.Join("~", below)
	}
	return filepath.Join("%"+variable+"%", below)
}()

// userConfigDir returns the platform's default client directory as an environment variable and a
// path below the variable's value.
func userConfigDir(goos string) (variable, below string) {
	switch goos {
	case "windows":
		return "APPDATA", "llmos"
	case "darwin":
		return "HOME", "Library/Application Support/llmos"
	}
	return "HOME", ".config/llmos"
}

// ResolveClientDir returns the client directory. The order of precedence is flag,
// $LLMOS_CLIENT_DIR, $XDG_CONFIG_HOME/llmos and the platform's default.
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
	variable, below := userConfigDir(runtime.GOOS)
	if home := env(variable); home != "" {
		return filepath.Join(home, below), nil
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot determine the directory for your credentials: %s is not set", variable).Hint("set LLMOS_CLIENT_DIR")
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
