package project

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"llmos/proto/util/lazyregexp"
)

// This file reads pyproject.toml. The installer interprets the file. llmos needs only the parts that decide
// whether to install the project, and which other directories to upload.

const maxDependencyFileBytes = 32 << 20

type pyproject struct {
	Project *struct {
		Name                 string
		RequiresPython       string `toml:"requires-python"`
		Dependencies         *[]string
		OptionalDependencies map[string][]string `toml:"optional-dependencies"`
		Dynamic              []string
	}
	BuildSystem      *struct{}        `toml:"build-system"`
	DependencyGroups map[string][]any `toml:"dependency-groups"` // strings, and tables that include a group
	Tool             struct {
		UV struct {
			Workspace       *struct{ Members, Exclude []string }
			Sources         map[string]any // a table, or a list of tables with markers
			DevDependencies []string       `toml:"dev-dependencies"`
			FindLinks       []string       `toml:"find-links"`
			Index           []struct{ URL string }
		}
		Poetry *struct {
			Dependencies map[string]any
			PackageMode  *bool `toml:"package-mode"`
		}
		Pixi, Versioneer *struct{}
		SetuptoolsSCM    *scmOptions `toml:"setuptools_scm"`
		Hatch            struct {
			Version struct {
				Source     string
				RawOptions scmOptions `toml:"raw-options"`
			}
		}
		PDM struct{ Version struct{ Source string } }
	}
}

// scmOptions are the settings of setuptools-scm that select the repository and its tags.
type scmOptions struct {
	Root            string
	DescribeCommand any `toml:"git_describe_command"` // a string or a list
	SCM             struct {
		Git struct {
			DescribeCommand any `toml:"describe_command"`
		}
	}
	Tag struct {
		Prefix string
		Strict bool
	}
}

// readPyproject returns the pyproject.toml of dir, or nil if there is none. After an error, the result has
// the parts that were valid.
func readPyproject(dir string) (*pyproject, error) {
	text, err := readText(filepath.Join(dir, "pyproject.toml"), maxDependencyFileBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	p := &pyproject{}
	if err == nil {
		_, err = toml.Decode(text, p)
	}
	return p, err
}

// listsDependencies reports whether a plain "uv sync" installs more than development tools.
func (p *pyproject) listsDependencies() bool {
	return p.Project != nil && (p.Project.Dependencies != nil && len(*p.Project.Dependencies) > 0 || slices.Contains(p.Project.Dynamic, "dependencies"))
}

// requirements returns the requirements of all extras and groups.
func (p *pyproject) requirements() []string {
	all := slices.Clone(p.Tool.UV.DevDependencies)
	if p.Project != nil {
		if p.Project.Dependencies != nil {
			all = append(all, *p.Project.Dependencies...)
		}
		for _, list := range p.Project.OptionalDependencies {
			all = append(all, list...)
		}
	}
	for _, group := range p.DependencyGroups {
		for _, entry := range group {
			if text, ok := entry.(string); ok {
				all = append(all, text)
			}
		}
	}
	return all
}

// sourcesOf returns the tables in tool.uv.sources for the package with the normalized name.
func (p *pyproject) sourcesOf(name string) (tables []map[string]any) {
	for key, value := range p.Tool.UV.Sources {
		if packageName(key) != name {
			continue
		}
		switch value := value.(type) {
		case map[string]any:
			tables = append(tables, value)
		case []map[string]any:
			tables = append(tables, value...)
		case []any:
			for _, entry := range value {
				if table, ok := entry.(map[string]any); ok {
					tables = append(tables, table)
				}
			}
		}
	}
	return tables
}

var (
	packageNamePattern   = lazyregexp.New(`^[A-Za-z0-9._-]*`)
	nameSeparatorPattern = lazyregexp.New(`[._-]+`)
)

// packageName returns the name at the start of a requirement, normalized as in PEP 503.
func packageName(requirement string) string {
	return strings.ToLower(nameSeparatorPattern().ReplaceAllString(packageNamePattern().FindString(strings.TrimSpace(requirement)), "-"))
}

// workspace is a uv workspace.
type workspace struct {
	dir     string
	root    *pyproject
	members map[string]*pyproject // by directory; includes dir
}

// findWorkspace returns the workspace whose root or member is the project p in dir, or nil. Like uv, it
// considers only the nearest parent that is a project or a workspace.
func findWorkspace(dir string, p *pyproject) *workspace {
	w := &workspace{dir: dir, root: p}
	for w.root == nil || w.root.Tool.UV.Workspace == nil {
		if w.dir == filepath.Dir(w.dir) || w.dir != dir && w.root != nil && w.root.Project != nil {
			return nil
		}
		w.dir = filepath.Dir(w.dir)
		w.root, _ = readPyproject(w.dir) // uv reports the error
	}
	w.members = map[string]*pyproject{w.dir: w.root}
	excluded := globDirs(w.dir, w.root.Tool.UV.Workspace.Exclude)
	for _, member := range globDirs(w.dir, w.root.Tool.UV.Workspace.Members) {
		if p, _ := readPyproject(member); p != nil && !slices.Contains(excluded, member) {
			w.members[member] = p
		}
	}
	if w.members[dir] == nil {
		return nil
	}
	return w
}

// globDirs returns the paths that match any of the patterns, which are relative to dir.
func globDirs(dir string, patterns []string) (matches []string) {
	const maxRecursiveDepth = 4 // of "**"
	for _, pattern := range patterns {
		for depth := range maxRecursiveDepth + 1 {
			base, rest := dir, filepath.ToSlash(filepath.Clean(strings.ReplaceAll(pattern, "**", strings.Repeat("*/", depth)+".")))
			for ; strings.HasPrefix(rest, "../"); rest = rest[len("../"):] {
				base = filepath.Dir(base)
			}
			found, _ := fs.Glob(os.DirFS(base), rest) // uv reports an invalid pattern
			for _, name := range found {
				matches = append(matches, filepath.Join(base, name))
			}
			if !strings.Contains(pattern, "**") {
				break
			}
		}
	}
	return matches
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}
