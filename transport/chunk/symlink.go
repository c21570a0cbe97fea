package chunk

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// errHasSymlinks means that a directory has symbolic links to keep. Packs can hold links, but a
// manifest cannot.
var errHasSymlinks = unsupportedSourceError("the directory contains symbolic links that do not point to regular files")

// needsPacks reports whether err means that the source can be stored only as packs.
func needsPacks(err error) bool {
	return errors.Is(err, errTooManyEntries) || errors.Is(err, errHasSymlinks)
}

// resolveSymlink decides how to store the symbolic link at name. A relative link to a file under
// the root is followed, which is indicated by an empty text and a nil error. A link to a directory,
// a dangling link or an absolute link is kept if the target is inside the content; text is then the
// target to record. Any other link is an error.
func (src *Source) resolveSymlink(name, dstPath string) (text string, err error) {
	info, err := src.Root.Stat(name)
	if err == nil && !info.IsDir() {
		return "", nil
	}
	if errors.Is(err, fs.ErrNotExist) && !src.Quiescent {
		return "", sourceReadError(dstPath, err)
	}
	if text, within := src.internalLinkTarget(name, dstPath); within {
		return text, nil
	}
	if err == nil {
		return "", unsupportedSourceError("%s is a symbolic link to a directory outside the stored directory", dstPath)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return "", unsupportedSourceError("%s is a broken symbolic link", dstPath)
	}
	return "", unsupportedSourceError("%s is a symbolic link that points outside the working directory", dstPath)
}

// internalLinkTarget returns the target of a link, relative to the link's directory, and whether
// the target is inside the content.
func (src *Source) internalLinkTarget(name, dstPath string) (text string, within bool) {
	text, err := src.Root.Readlink(name)
	if err != nil {
		return "", false
	}
	if path.IsAbs(text) {
		if text, err = filepath.Rel(src.Root.Name(), text); err != nil || !filepath.IsLocal(text) {
			return "", false
		}
		if text, err = filepath.Rel(path.Dir(name), text); err != nil {
			return "", false
		}
	}
	text = path.Clean(text)
	return text, isLinkWithinContent(dstPath, text)
}

// isLinkWithinContent reports whether text, the target of a link at dstPath, is a clean relative
// path that stays inside the content. A clean path has ".." only at the start, so a chain of links
// that each pass this check cannot escape either.
func isLinkWithinContent(dstPath, text string) bool {
	top, _, _ := strings.Cut(dstPath, "/")
	to := path.Join(path.Dir(dstPath), text)
	return text != "" && !path.IsAbs(text) && path.Clean(text) == text && (to == top || strings.HasPrefix(to, top+"/"))
}

// isSocketOrPipe reports whether info describes a socket or named pipe. Programs often leave such
// files behind, and the store cannot represent them.
func isSocketOrPipe(info os.FileInfo) bool { return info.Mode()&(fs.ModeSocket|fs.ModeNamedPipe) != 0 }
