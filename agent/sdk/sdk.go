// Package sdk contains the Python SDK that tasks import to communicate with llmos. The Go tests run
// the SDK's own test suite, which needs only Python.
package sdk

import (
	"embed"
	"io/fs"
)

//go:embed python/src/llmos/*.py
var sources embed.FS

// Sources returns a file system that contains the package directory llmos.
func Sources() fs.FS {
	dir, _ := fs.Sub(sources, "python/src") // fails only for an invalid name
	return dir
}
