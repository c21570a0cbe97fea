package project

import (
	"context"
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
	byRepository := map[string]envspec.GitVersion{"": {}}
	versionAt := func(dir string) envspec.GitVersion {
		repository := ""
		if real, err := filepath.EvalSymlinks(dir); err == nil {
			repository = findRepository(real)
		}
		if _, known := byRepository[repository]; !known {
			byRepository[repository] = describeCommit(ctx, repository)
		}
		return byRepository[repository]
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

// describeCommit returns the zero value if git is missing or the repository has no commit.
func describeCommit(ctx context.Context, dir string) (v envspec.GitVersion) {
	out, _ := Git(ctx, dir, "log", "-1", "--no-show-signature", "--format=%H %cI")
	v.Commit, v.Date, _ = strings.Cut(strings.TrimSpace(string(out)), " ")
	// The pattern is the default of setuptools-scm. The command fails if there is no such tag.
	out, _ = Git(ctx, dir, "describe", "--tags", "--long", "--match", "*[0-9]*")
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
	if tag := describeCommit(ctx, dir).Tag; tag != "" {
		version = tag[strings.IndexAny(tag, "0123456789"):]
	}
	return map[string]string{"PDM_BUILD_SCM_VERSION": version}
}
