// Package ncclplugin implements the hidden subcommand that loads NCCL's network plugin.
//
// The host check runs the subcommand in a trial task, because the result depends on the task's
// user, environment and sandbox. The subcommand only loads the library. It does not initialize the
// plugin, so it needs no GPU and sends no traffic.
package ncclplugin

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"llmos/agent/tasknet"
	"llmos/proto/taskconventions"
)

// Subcommand is the name of the hidden subcommand.
const Subcommand = "nccl-plugin-probe"

const (
	pluginEnvVar   = "NCCL_NET_PLUGIN"
	defaultLibrary = "libnccl-net.so"
)

// Main loads the plugin and returns the exit code. It writes one line to out: the name of the
// library with exit code 0, or the error with exit code 1.
func Main(out io.Writer) int {
	userConfFile := filepath.Join(os.Getenv("HOME"), ".nccl.conf")
	setting := readSetting(cmp.Or(os.Getenv(taskconventions.EnvNCCLConfFile), userConfFile), tasknet.HostConfPath)
	library, err := loadFirst(setting)
	if err != nil {
		fmt.Fprintln(out, err)
		return 1
	}
	fmt.Fprintln(out, library)
	return 0
}

// readSetting returns the value of NCCL_NET_PLUGIN, or the default library. The environment
// overrides the files, and an earlier line overrides a later line (NCCL, src/misc/param.cc).
func readSetting(files ...string) string {
	if value, ok := os.LookupEnv(pluginEnvVar); ok {
		return value
	}
	for _, file := range files {
		text, _ := os.ReadFile(file) // NCCL ignores a file that it cannot read
		if value, ok := tasknet.ParseConf(string(text))[pluginEnvVar]; ok {
			return value
		}
	}
	return defaultLibrary
}

// loadFirst returns the first library that it can load for a value of NCCL_NET_PLUGIN. The value
// is a comma-separated list. Each entry is a library, or the NAME in libnccl-net-NAME.so (NCCL,
// src/plugin/net.cc and src/plugin/plugin_open.cc).
func loadFirst(setting string) (string, error) {
	if setting == "" || strings.EqualFold(setting, "none") {
		return "", fmt.Errorf("%s=%s disables the plugin", pluginEnvVar, setting)
	}
	var problems []string
	for entry := range strings.SplitSeq(setting, ",") {
		if entry == "" {
			continue
		}
		library := entry
		err := load(library)
		if err != nil && isShortName(entry) {
			library = "libnccl-net-" + entry + ".so"
			err = load(library)
		}
		if err == nil {
			return library, nil
		}
		problems = append(problems, err.Error())
	}
	if len(problems) == 0 {
		return "", fmt.Errorf("%s=%s names no plugin", pluginEnvVar, setting)
	}
	return "", errors.New(strings.Join(problems, "; "))
}

// isShortName reports whether entry is neither a path nor the file name of a library.
func isShortName(entry string) bool {
	isFileName := strings.HasPrefix(entry, "lib") && strings.HasSuffix(entry, ".so")
	return !isFileName && !strings.Contains(entry, "/")
}
