// Package llmos holds the version number of this source tree.
package llmos

import (
	_ "embed"
	"strings"
)

//go:embed VERSION
var versionFile string

// Version returns a number such as 0.9.0. Its minor part is the state version.
func Version() string { return strings.TrimSpace(versionFile) }
