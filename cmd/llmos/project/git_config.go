package project

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// This file reads the git settings that affect ignore patterns. It works without git.

const (
	maxGitConfigBytes = 1 << 20
	maxGitConfigFiles = 100 // bounds the files that include each other
)

// gitConfig has the settings of one work tree.
type gitConfig struct {
	gitDir       string // empty outside a repository
	commonDir    string // differs from gitDir in a linked work tree
	excludesFile string
	ignoreCase   bool
	home         string
	filesRead    int
}

// readGitConfig returns the settings of the work tree with the given root. If root is empty, the
// result has only the settings of the system and the user.
func readGitConfig(root string) *gitConfig {
	home, _ := os.UserHomeDir()
	c := &gitConfig{home: cmp.Or(os.Getenv("HOME"), home)}
	userDir := filepath.Join(cmp.Or(os.Getenv("XDG_CONFIG_HOME"), c.expandPath("~/.config", "")), "git")
	c.excludesFile = filepath.Join(userDir, "ignore")
	var files []string
	if !isGitTrue(os.Getenv("GIT_CONFIG_NOSYSTEM")) {
		files = append(files, cmp.Or(os.Getenv("GIT_CONFIG_SYSTEM"), "/etc/gitconfig"))
	}
	if file, ok := os.LookupEnv("GIT_CONFIG_GLOBAL"); ok {
		files = append(files, file)
	} else {
		files = append(files, filepath.Join(userDir, "config"), c.expandPath("~/.gitconfig", ""))
	}
	if root != "" {
		c.gitDir = filepath.Join(root, ".git")
		c.gitDir = cmp.Or(readPathFile(c.gitDir, "gitdir: "), c.gitDir)
		c.commonDir = cmp.Or(readPathFile(filepath.Join(c.gitDir, "commondir"), ""), c.gitDir)
		files = append(files, filepath.Join(c.commonDir, "config"), filepath.Join(c.gitDir, "config.worktree"))
	}
	for _, file := range files {
		c.readFile(file)
	}
	c.excludesFile = c.expandPath(c.excludesFile, root)
	return c
}

// readGitFile returns the content of one of git's own files, which can have any encoding.
func readGitFile(file string) (string, error) {
	data, err := readStart(file, maxGitConfigBytes)
	return strings.ReplaceAll(strings.TrimPrefix(string(data), "\ufeff"), "\r\n", "\n"), err
}

// readPathFile returns the path that follows prefix in file, or "".
func readPathFile(file, prefix string) string {
	text, _ := readGitFile(file)
	target, ok := strings.CutPrefix(strings.TrimRight(text, "\n"), prefix)
	if !ok || target == "" {
		return ""
	}
	if filepath.IsAbs(target) {
		return target
	}
	return filepath.Join(filepath.Dir(file), target)
}

// expandPath replaces a leading ~/ with the home directory, and resolves a relative path in dir.
func (c *gitConfig) expandPath(name, dir string) string {
	if rest, ok := strings.CutPrefix(name, "~/"); ok {
		return filepath.Join(cmp.Or(c.home, string(filepath.Separator)), rest)
	}
	if name == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(dir, name)
}

// readFile applies the settings of one configuration file and of the files that it includes.
func (c *gitConfig) readFile(file string) {
	if c.filesRead++; c.filesRead > maxGitConfigFiles {
		return
	}
	text, _ := readGitFile(file)
	var section, subsection string
	for text = strings.TrimSpace(text); text != ""; text = strings.TrimSpace(text) {
		if text[0] == '[' {
			section, subsection, text = cutSectionHeader(text)
			continue
		}
		var key, value string
		key, value, text = cutSetting(text)
		switch name := section + "." + key; {
		case name == "core.excludesfile" && subsection == "":
			c.excludesFile = value
		case name == "core.ignorecase" && subsection == "":
			c.ignoreCase = isGitTrue(value)
		case name == "include.path", name == "includeif.path" && c.meetsCondition(subsection, file):
			c.readFile(c.expandPath(value, filepath.Dir(file)))
		}
	}
}

// meetsCondition evaluates the gitdir or onbranch condition of an includeIf section in file.
func (c *gitConfig) meetsCondition(condition, file string) bool {
	if c.gitDir == "" {
		return false
	}
	kind, glob, _ := strings.Cut(condition, ":")
	if strings.HasSuffix(glob, "/") {
		glob += "**"
	}
	var subject string
	switch kind {
	case "gitdir", "gitdir/i":
		subject = c.gitDir
		if strings.HasPrefix(glob, "~/") {
			glob = escapePattern(filepath.ToSlash(realPath(c.home))) + glob[1:]
		} else if strings.HasPrefix(glob, "./") {
			glob = escapePattern(filepath.ToSlash(realPath(filepath.Dir(file)))) + glob[1:]
		} else if !filepath.IsAbs(glob) {
			glob = "**/" + glob
		}
	case "onbranch":
		head, _ := readGitFile(filepath.Join(c.gitDir, "HEAD"))
		subject = strings.TrimPrefix(strings.TrimSpace(head), "ref: refs/heads/")
	default:
		return false
	}
	return matchSegments(parseSegments(glob, kind == "gitdir/i"), strings.Split(filepath.ToSlash(subject), "/"))
}

// cutSectionHeader parses the header [section "subsection"] at the start of text.
func cutSectionHeader(text string) (section, subsection, rest string) {
	end := strings.IndexAny(text, "]\"\n")
	if end < 0 {
		return "", "", ""
	}
	section, rest = strings.ToLower(strings.TrimSpace(text[1:end])), text[end+1:]
	if text[end] == '"' {
		subsection, rest, _ = strings.Cut(rest, `"]`)
	}
	return section, strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(subsection), rest
}

// cutSetting parses the setting or comment at the start of text. A key without a value is true.
func cutSetting(text string) (key, value, rest string) {
	end := strings.IndexAny(text, "=#;\n")
	if end < 0 {
		end = len(text)
	}
	key = strings.ToLower(strings.TrimSpace(text[:end]))
	text, hasValue := strings.CutPrefix(text[end:], "=")
	if !hasValue {
		_, rest, _ = strings.Cut(text, "\n")
		return key, "true", rest
	}
	var parsed []byte
	length, quoted := 0, false // length omits trailing white space
	for text = strings.TrimLeft(text, " \t"); text != ""; text = text[1:] {
		c := text[0]
		if c == '\n' || !quoted && (c == '#' || c == ';') {
			break
		}
		switch {
		case c == '"':
			quoted = !quoted
		case c == '\\' && len(text) > 1:
			text = text[1:]
			if i := strings.IndexByte(`ntb"\`, text[0]); i >= 0 {
				parsed = append(parsed, "\n\t\b\"\\"[i])
			}
		default:
			parsed = append(parsed, c)
		}
		if c != ' ' && c != '\t' {
			length = len(parsed)
		}
	}
	_, rest, _ = strings.Cut(text, "\n")
	return key, string(parsed[:length]), rest
}

func isGitTrue(value string) bool {
	number, _ := strconv.Atoi(value)
	return number != 0 || slices.Contains([]string{"true", "yes", "on"}, strings.ToLower(value))
}
