package importer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"path"
	"strings"

	"llmos/proto/fault"
	"llmos/proto/importsource"
	pb "llmos/proto/llmos/v1"
)

// This file determines which files of which commit an hf:// URL selects.

// maxOmittedPaths limits the paths in a HubSelection.
const maxOmittedPaths = 20

// hubSelection is the result of resolving an hf:// URL.
type hubSelection struct {
	commit         string
	files, omitted []hubFile
}

// selectFiles resolves h.repo. In ORG/NAME@a/b, b is a path in the revision a. If that path does not
// exist and the hub has a revision a/b, selectFiles changes h.repo to that revision.
func (h *hubImport) selectFiles(ctx context.Context) (hubSelection, error) {
	s, err := h.selectInRevision(ctx)
	whole, ambiguous := h.repo.AsRevision()
	if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NOT_FOUND || !ambiguous {
		return s, err
	}
	commit, wholeErr := h.resolveCommit(ctx, whole.Revision)
	if wholeErr != nil && fault.Kind(wholeErr) != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return s, wholeErr
	}
	// A mirror may ignore the text after the revision. A mistyped path must not select all files then.
	if wholeErr != nil || commit == s.commit {
		return s, err
	}
	h.repo = whole
	return h.selectInRevision(ctx)
}

// selectInRevision returns the files that h.repo selects. The result has the commit even if the path
// matches no file.
func (h *hubImport) selectInRevision(ctx context.Context) (s hubSelection, err error) {
	if s.commit, err = h.resolveCommit(ctx, cmp.Or(h.repo.Revision, "main")); err != nil {
		return s, err
	}
	if h.repo.Subpath != "" {
		s.files, err = h.listSubpath(ctx, s.commit)
		return s, err
	}
	if s.files, err = h.listFiles(ctx, s.commit, "", true); err != nil {
		return s, err
	}
	if len(s.files) == 0 {
		return s, invalidArgumentError("the repository has no files").Hint("use another revision")
	}
	if h.omitsDuplicates() {
		s.files, s.omitted, err = splitDuplicateWeights(s.files, h.repo.Quantization)
	}
	return s, err
}

// omitsDuplicates reports whether the URL names a whole model.
func (h *hubImport) omitsDuplicates() bool { return !h.repo.Dataset && h.repo.Subpath == "" }

func (h *hubImport) resolveCommit(ctx context.Context, revision string) (string, error) {
	var commit string
	_, err := h.getJSON(ctx, h.apiURL("revision", url.PathEscape(revision)), func(info *hubReply) (err error) {
		commit, err = info.findString("sha")
		return err
	})
	if err != nil {
		return "", err
	}
	if !commitPattern().MatchString(commit) {
		return "", h.notAHubError()
	}
	return commit, nil
}

// listSubpath returns the files that h.repo.Subpath selects. It lists only the directory that can
// contain them, because a dataset can have more files than an import may list.
func (h *hubImport) listSubpath(ctx context.Context, commit string) (selected []hubFile, err error) {
	prefix := h.repo.LiteralPrefix()
	files, err := h.listFiles(ctx, commit, prefix, true)
	if err == nil && len(files) == 0 && prefix == h.repo.Subpath { // the hub lists a file only in its directory
		files, err = h.listFiles(ctx, commit, parentDir(prefix), false)
	}
	if err != nil {
		return nil, err
	}
	paths := make([]string, len(files))
	for i, f := range files {
		paths[i] = f.Path
	}
	matches, err := h.repo.Select(paths)
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if matches(f.Path) {
			selected = append(selected, f)
		}
	}
	if len(selected) > 0 {
		return selected, nil
	}
	hint := fmt.Sprintf("check the path at %s/%s/tree/%s", h.endpoint, h.repo.Path(), url.PathEscape(cmp.Or(h.repo.Revision, "main")))
	if strings.Contains(h.repo.Subpath, "@") {
		hint += "; write a revision before the path, as in hf://ORG/NAME@REVISION/PATH"
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no file matches the path %q", h.repo.Subpath).Hint("%s", hint)
}

// parentDir returns the directory of a path in a repository. The top directory is "".
func parentDir(file string) string {
	dir, _ := path.Split(file)
	return strings.TrimSuffix(dir, "/")
}

// source returns the text that identifies the selected content. The source of a whole model has a
// digest of the file names, because releases differ in the files that they omit.
func (h *hubImport) source(s hubSelection) string {
	pinned := h.repo
	pinned.Revision = s.commit
	text := importsource.VerifiedPrefix + pinned.String()
	if h.endpoint.String() != defaultHubEndpoint { // another hub can claim any commit
		text += " from " + h.endpoint.String()
	}
	if h.omitsDuplicates() {
		sum := sha256.New()
		for _, f := range s.files {
			fmt.Fprintf(sum, "%s\x00", f.Path)
		}
		text += fmt.Sprintf(" with listing %x", sum.Sum(nil)[:8])
	}
	return text
}

// describe returns the summary of s for the client.
func (h *hubImport) describe(s hubSelection) *pb.HubSelection {
	d := &pb.HubSelection{Directory: parentDir(s.files[0].Path), OmittedFiles: int32(len(s.omitted))}
	for _, f := range s.files {
		for d.Directory != "" && !strings.HasPrefix(f.Path, d.Directory+"/") {
			d.Directory = parentDir(d.Directory)
		}
	}
	listed := map[string]bool{}
	for _, f := range s.omitted {
		d.OmittedBytes += f.Size
		name := f.Path
		if len(s.omitted) > maxOmittedPaths {
			name = shardPattern().ReplaceAllString(name, "-*-of-$1")
		}
		if listed[name] || len(listed) > maxOmittedPaths {
			continue
		}
		listed[name] = true
		if len(listed) > maxOmittedPaths {
			name = "..."
		}
		d.OmittedPaths = append(d.OmittedPaths, fmt.Sprintf("%.200s", name))
	}
	if len(s.omitted) > 0 {
		all := h.repo
		all.Quantization, all.Subpath = "", importsource.AllFiles
		d.AllFilesUrl = all.String()
	}
	return d
}
