// Package dirarchive stores a whole directory as a list of pieces, so that a small change affects few
// pieces. Volumes use the format, and so do the packages that a user installs in a shell.
//
// Unlike other stored content, an archive keeps what programs such as git and pip rely on: symbolic links to
// any target, hard links, empty directories, permissions and modification times in whole seconds. It omits
// owners, sockets, pipes, devices and the setuid and setgid bits of files.
//
// A piece is a file with one of two names:
//
//	NUMBER-HASH.tar  a tar archive with consecutive entries of the directory, in the order of NUMBER
//	HASH.data        the data of one large file, whose entry names the piece in a PAX record
//
// HASH covers the paths, modes, sizes and times of a piece's entries, but not their data.
package dirarchive

import (
	"strings"
)

const (
	packSuffix = ".tar"
	dataSuffix = ".data"

	dataRecord        = "LLMOS.data"    // names the piece with a file's data
	xattrRecordPrefix = "SCHILY.xattr." // the convention of GNU tar
	opaqueXattr       = "trusted.overlay.opaque"
)

// overlayXattrs give the entries of an overlay's upper layer their meaning.
var overlayXattrs = []string{opaqueXattr, "trusted.overlay.redirect", "trusted.overlay.metacopy"}

// PieceKey returns the part of a piece's name that does not depend on the piece's position.
func PieceKey(name string) string { return name[strings.IndexByte(name, '-')+1:] }

// IsPack reports whether the piece with the given name lists entries.
func IsPack(name string) bool { return strings.HasSuffix(name, packSuffix) }
