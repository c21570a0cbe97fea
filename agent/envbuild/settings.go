package envbuild

import (
	"cmp"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gopkg.in/ini.v1"
)

// This file gives each installer the other installer's settings, because a user cannot know which
// installer a node has.

// installerSettings describes how the job and the node have configured pip and uv.
type installerSettings struct {
	mirrored      []string // environment variables, as NAME=value
	uvFlags       []string // for the settings that uv accepts only as a flag
	pipOnly       []string // names of the pip settings that uv lacks
	ignoredBySync []string // names of the pip settings that "uv sync" lacks
	configuresUV  bool     // uv has settings for packages, so pip could select other packages
	needsUV       bool     // uv has settings that pip lacks
	noCache       bool     // the cache of an installer is disabled
	pipCacheDir   string
}

// sharedSetting is a setting that pip and uv both have.
type sharedSetting struct {
	pip, uv     string // the name of pip's option, and uv's environment variable
	uvSeparator string // between the values of a list; pip uses white space
}

var sharedSettings = []sharedSetting{
	{"index-url", "UV_INDEX_URL", ""}, // the older names come first, so that the newer ones win
	{"extra-index-url", "UV_EXTRA_INDEX_URL", " "},
	{"index-url", "UV_DEFAULT_INDEX", ""},
	{"extra-index-url", "UV_INDEX", " "},
	{"find-links", "UV_FIND_LINKS", ","},
	{"constraint", "UV_CONSTRAINT", " "},
	{"build-constraint", "UV_BUILD_CONSTRAINT", " "},
	{"trusted-host", "UV_INSECURE_HOST", " "},
	{"timeout", "UV_HTTP_TIMEOUT", ""},
	{"retries", "UV_HTTP_RETRIES", ""},
}

// pipSettingsForUV has the variables that replace the other pip settings. A value of "" takes pip's value.
var pipSettingsForUV = map[string][]string{
	"cert": {"SSL_CERT_FILE="}, "client-cert": {"SSL_CLIENT_CERT="}, "proxy": {"HTTP_PROXY=", "HTTPS_PROXY="},
	"pre": {"UV_PRERELEASE=allow"}, "no-cache-dir": {"UV_NO_CACHE=1"}, "require-hashes": {"UV_REQUIRE_HASHES=1"},
}

// These settings do not change which packages are installed.
var (
	neutralPipSettings = []string{"cache-dir", "config-file", "disable-pip-version-check", "root-user-action", "progress-bar", "no-input", "quiet", "verbose", "no-color",
		"break-system-packages", "no-warn-script-location", "no-python-version-warning", "require-virtualenv", "no-compile", "compile", "log", "exists-action", "format"}
	neutralUVPrefixes = []string{"UV_CACHE_DIR=", "UV_PYTHON_", "UV_LINK_MODE=", "UV_NO_PROGRESS=", "UV_NO_CACHE=", "UV_HTTP_", "UV_CONCURRENT_", "UV_COMPILE_", "UV_NATIVE_TLS=", "UV_SYSTEM_CERTS=", "UV_TOOL_"}
)

// readInstallerSettings reads the settings in env, in the project directory, and in the configuration
// files of the host whose root directory is root.
func readInstallerSettings(env []string, project, root string) (s installerSettings) {
	hasUVFile := exists(filepath.Join(project, "uv.toml")) || exists(filepath.Join(root, "etc/uv/uv.toml")) || exists(filepath.Join(root, "etc/xdg/uv/uv.toml"))
	s.configuresUV, s.needsUV = hasUVFile, exists(filepath.Join(project, "uv.toml"))
	s.mirrorUVVariables(env)
	// An administrator who has configured both installers has chosen uv's settings.
	var files []string
	if !hasUVFile {
		files = []string{filepath.Join(root, "etc/xdg/pip/pip.conf"), filepath.Join(root, "etc/pip.conf")}
		if home := lookupEnv(env, "HOME"); home != "" {
			files = append(files, filepath.Join(home, ".pip/pip.conf"), filepath.Join(home, ".config/pip/pip.conf"))
		}
	}
	switch file := lookupEnv(env, "PIP_CONFIG_FILE"); {
	case file == os.DevNull:
		files = nil
	case filepath.IsAbs(file):
		files = append(files, file)
	case file != "":
		files = append(files, filepath.Join(project, file))
	}
	pip := readPipSettings(env, files)
	s.pipCacheDir = pip["cache-dir"]
	s.noCache = isOn(pip["no-cache-dir"]) || isOn(lookupEnv(env, "UV_NO_CACHE"))
	for _, name := range slices.Sorted(maps.Keys(pip)) {
		s.mirrorPipSetting(env, name, pip[name])
	}
	return s
}

func (s *installerSettings) mirrorUVVariables(env []string) {
	for _, v := range env {
		if strings.HasPrefix(v, "UV_") && !slices.ContainsFunc(neutralUVPrefixes, func(prefix string) bool { return strings.HasPrefix(v, prefix) }) {
			s.configuresUV = true
			s.needsUV = s.needsUV || !slices.ContainsFunc(sharedSettings, func(shared sharedSetting) bool { return strings.HasPrefix(v, shared.uv+"=") })
		}
	}
	for _, shared := range sharedSettings {
		values := strings.FieldsFunc(lookupEnv(env, shared.uv), func(r rune) bool { return string(r) == cmp.Or(shared.uvSeparator, " ") })
		for i, value := range values {
			if name, url, ok := strings.Cut(value, "="); ok && strings.HasSuffix(shared.pip, "index-url") && !strings.ContainsAny(name, ":/") {
				values[i] = url // pip's indexes have no names
			}
		}
		if len(values) > 0 {
			s.mirrored = append(s.mirrored, "PIP_"+strings.ToUpper(strings.ReplaceAll(shared.pip, "-", "_"))+"="+strings.Join(values, " "))
		}
	}
}

// isOn reports whether the value of a setting means true.
func isOn(value string) bool {
	return !slices.Contains([]string{"", "0", "false", "no", "off", "n", "f"}, strings.ToLower(value))
}

func (s *installerSettings) mirrorPipSetting(env []string, name, value string) {
	if name == "timeout" {
		value, _, _ = strings.Cut(value, ".") // uv accepts only whole seconds
	}
	var variable string
	for _, shared := range sharedSettings {
		if shared.pip == name && lookupEnv(env, shared.uv) != "" {
			return
		} else if shared.pip == name {
			variable = shared.uv + "=" + strings.Join(strings.Fields(value), cmp.Or(shared.uvSeparator, " "))
		}
	}
	switch replacements := pipSettingsForUV[name]; {
	case slices.Contains(neutralPipSettings, name):
	case variable != "":
		if s.mirrored = append(s.mirrored, variable); name == "constraint" {
			s.ignoredBySync = append(s.ignoredBySync, name)
		}
	case !isOn(value) && (replacements != nil || name == "no-index"):
	case replacements != nil:
		for _, v := range replacements {
			if strings.HasSuffix(v, "=") {
				v += value
			}
			s.mirrored = append(s.mirrored, v)
		}
	case name == "no-index":
		s.uvFlags = append(s.uvFlags, "--no-index")
	default:
		s.pipOnly, s.ignoredBySync = append(s.pipOnly, name), append(s.ignoredBySync, name)
	}
}

// readPipSettings returns the settings of "pip install" by option name. Later files override earlier
// files, and env overrides all files.
func readPipSettings(env, files []string) map[string]string {
	settings := map[string]string{}
	set := func(name, value string) {
		name = strings.TrimPrefix(strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(name), "_", "-"), "--"), "default-")
		if value = strings.TrimSpace(value); value != "" {
			settings[name] = value
		}
	}
	for _, section := range []string{"global", "install"} {
		for _, file := range files {
			data, err := readStart(file)
			if err != nil {
				continue
			}
			config, err := ini.LoadSources(ini.LoadOptions{AllowPythonMultilineValues: true, IgnoreInlineComment: true, IgnoreContinuation: true}, data)
			if err != nil {
				settings[file] = "unreadable" // pip then runs, and reports the error
				continue
			}
			for _, key := range config.Section(section).Keys() {
				set(key.Name(), key.Value())
			}
		}
	}
	for _, v := range env {
		if name, value, _ := strings.Cut(v, "="); strings.HasPrefix(name, "PIP_") {
			set(strings.TrimPrefix(name, "PIP_"), value)
		}
	}
	return settings
}

// readStart returns the first MiB of a settings file.
func readStart(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, 1<<20))
}
