package project

import (
	"bytes"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"llmos/proto/util/textfile"
	"llmos/transport"
)

// This file recognizes credentials by their names and by their content.

const (
	maxSmallFileBytes = 4 << 10  // every file up to this size is checked for credentials
	maxKeyFileBytes   = 64 << 10 // larger files are never checked
)

// CredentialNames lists the usual names of files with passwords, tokens and private keys, as .gitignore patterns.
var CredentialNames = []string{".env", ".env.*", "*.env", "!*example*", "!*sample*", "!*template*", ".envrc", ".netrc", ".pypirc",
	".npmrc", ".git-credentials", ".ssh/", ".aws/", ".kube/", ".gnupg/", "id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*.p12", "*.pfx",
	"kaggle.json"}

var credentialPatterns = parsePatterns(strings.Join(CredentialNames, "\n"), 0, false)

// keyFileExtensions are the extensions of files that are credentials if they contain a private key.
var keyFileExtensions = []string{".pem", ".key", ".json", ""}

// settingsExtensions are the extensions of other files in which users save an API key or a token.
var settingsExtensions = []string{".token", ".txt", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf", ".sh"}

var (
	// ownSecret matches a complete API key, join token or login token. It does not match the
	// shortened forms in documentation and logs.
	ownSecret = regexp.MustCompile(`sk-llmos-[0-9a-f]{12}-[0-9a-f]{48}|llmos1\.[^.\s]+\.[a-z2-7]{52}\.[^.\s]+\.[a-z2-7]{26}`)
	// recoveryKey matches the output of llmos backup key. The key has no prefix, so it must be the
	// only content of a file.
	recoveryKey = regexp.MustCompile(`^\x{feff}?\s*[a-z2-7]{8}(-[a-z2-7]{8}){3}\s*$`)
)

const maxRecoveryKeyFileBytes = 64

// hasCredentialName reports whether the name of an entry, or of a link's target, is that of a
// credential.
func hasCredentialName(e *entry) bool {
	if excludes(credentialPatterns, []string{e.base}, e.mode.IsDir()) {
		return true
	}
	if e.target == "" {
		return false
	}
	parent := filepath.Base(filepath.Dir(e.target))
	return excludes(credentialPatterns, []string{filepath.Base(e.target)}, e.mode.IsDir()) ||
		// Only a pattern for directories counts for the parent.
		excludes(credentialPatterns, []string{parent}, true) && !excludes(credentialPatterns, []string{parent}, false)
}

// isCredentialDir reports whether d is a client directory of llmos, or the data directory of a
// server or an agent.
func isCredentialDir(d *directory) bool {
	return d.has("client.json") && d.has(transport.KeyFile) || d.has("identity.json") && d.has("gossip.key")
}

// mayContainCredential reports whether the content of a file is checked for credentials.
func mayContainCredential(name string, size int64) bool {
	extension := path.Ext(name)
	return size <= maxSmallFileBytes ||
		size <= maxKeyFileBytes && (slices.Contains(keyFileExtensions, extension) || slices.Contains(settingsExtensions, extension))
}

// containsCredential reports whether data, the content of the file name, has a private key or one
// of llmos's own secrets.
func containsCredential(name string, data []byte) bool {
	if textfile.IsUTF16(data) { // PowerShell saves redirected output as UTF-16
		data, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), data) // a damaged file can still hold a key
	}
	return slices.Contains(keyFileExtensions, path.Ext(name)) && bytes.Contains(data, []byte("PRIVATE KEY-----")) ||
		(bytes.Contains(data, []byte("sk-llmos-")) || bytes.Contains(data, []byte("llmos1."))) && ownSecret.Match(data) ||
		len(data) <= maxRecoveryKeyFileBytes && recoveryKey.Match(data)
}
