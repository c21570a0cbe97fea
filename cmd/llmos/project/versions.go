package project

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"path/filepath"
	"strings"

	"llmos/agent/envspec"
)

// This file describes the git state from which packages derive their versions. A snapshot has no repository.

// maxVersionedPackages limits the size of a build job's options.
const maxVersionedPackages = 64

// Versions returns the value for envspec.Options.Versions.
func (p *Project) Versions(ctx context.Context) map[string]envspec.GitVersion {
	known := map[string]envspec.GitVersion{} // by repository and filter
	versionAt := func(dir string) envspec.GitVersion {
		real, err := filepath.EvalSymlinks(dir)
		repository := findRepository(real)
		if err != nil || repository == "" {
			return envspec.GitVersion{}
		}
		project, _ := readPyproject(dir) // the installer reports the error
		filter := tagFilter(project)
		key := fmt.Sprintf("%q %q", repository, filter)
		if _, done := known[key]; !done {
			known[key] = describeCommit(ctx, repository, filter)
		}
		return known[key]
	}
	versions := map[string]envspec.GitVersion{}
	for _, dir := range p.Tree().PackageDirs() {
		if len(versions) == 0 {
			versions[""] = versionAt(p.request.Dir)
		}
		if v := versionAt(filepath.Join(p.references.top, dir)); v != versions[""] && len(versions) < maxVersionedPackages {
			versions[dir] = v
		}
	}
	return versions
}

// tagFilter returns the flags of git describe that select the tags with versions of p, which may be nil.
func tagFilter(p *pyproject) (flags []string) {
	if p == nil || p.Tool.SetuptoolsSCM == nil && p.Tool.Hatch.Version.Source != "vcs" {
		return []string{"--match=v[0-9]*", "--match=[0-9]*.*"} // other tools skip a tag that is not a version
	}
	o := cmp.Or(p.Tool.SetuptoolsSCM, &p.Tool.Hatch.Version.RawOptions)
	var words []string
	for _, command := range []any{o.DescribeCommand, o.SCM.Git.DescribeCommand} {
		list, _ := command.([]any)
		if text, isText := command.(string); isText {
			words = strings.Fields(strings.NewReplacer(`"`, "", "'", "").Replace(text))
		}
		for _, word := range list {
			words = append(words, fmt.Sprint(word))
		}
	}
	for i, word := range words {
		if (word == "--match" || word == "--exclude") && i+1 < len(words) {
			flags = append(flags, word+"="+words[i+1])
		} else if strings.HasPrefix(word, "--match=") || strings.HasPrefix(word, "--exclude=") || word == "--first-parent" {
			flags = append(flags, word)
		}
	}
	switch {
	case len(words) > 0:
		return flags
	case o.Tag.Strict:
		return []string{"--match=" + o.Tag.Prefix + "*[0-9]*.*[0-9]*"}
	}
	return []string{"--match=" + o.Tag.Prefix + "*[0-9]*"}
}

// describeCommit returns the zero value if git is missing or the repository has no commit.
func describeCommit(ctx context.Context, dir string, tagFilter []string) (v envspec.GitVersion) {
	out, _ := Git(ctx, dir, "log", "-1", "--no-show-signature", "--format=%H %cI")
	v.Commit, v.Date, _ = strings.Cut(strings.TrimSpace(string(out)), " ")
	out, _ = Git(ctx, dir, append([]string{"describe", "--tags", "--long"}, tagFilter...)...) // fails if there is no such tag
	if parts := strings.Split(strings.TrimSpace(string(out)), "-"); len(parts) >= 3 {
		if v.Tag, v.Describe = strings.Join(parts[:len(parts)-2], "-"), strings.Join(parts, "-"); parts[len(parts)-2] == "0" {
			v.Describe = v.Tag
		}
	}
	return v
}

// VersionVariables returns the environment variables that a build needs if the project's build backend
// cannot read the files of "git archive".
func (p *Project) VersionVariables(ctx context.Context) map[string]string {
	if p.Requirements == "" {
		return nil
	}
	dir := filepath.Join(p.request.Dir, path.Dir(p.Requirements))
	if project, _ := readPyproject(dir); project == nil || project.Tool.PDM.Version.Source != "scm" {
		return nil
	}
	version := "0.0"
	if tag := describeCommit(ctx, dir, tagFilter(nil)).Tag; tag != "" {
		version = strings.TrimPrefix(tag, "v")
	}
	return map[string]string{"PDM_BUILD_SCM_VERSION": version}
}

// versioneerNotices reports a project whose version is wrong without a repository.
func (p *Project) versioneerNotices() []string {
	dir := p.references.project
	project, _ := readPyproject(dir) // the installer reports the error
	if findRepository(dir) == "" || (project == nil || project.Tool.Versioneer == nil) && !mentions(filepath.Join(dir, "setup.cfg"), "[versioneer]") {
		return nil
	}
	return []string{"versioneer needs the .git directory, which is not uploaded, so the project's version is 0+unknown; the job's label git-commit has the commit"}
}
