package jobspec

import (
	"path"
	"slices"
	"strings"

	"llmos/proto/limits"
	"llmos/proto/util/lazyregexp"
)

const nameHint = "use at most 48 lowercase letters, digits and hyphens; start with a letter and do not end with a hyphen"

var (
	namePattern  = lazyregexp.New(`^[a-z]([a-z0-9-]*[a-z0-9])?$`)
	envPattern   = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]*$`)
	labelPattern = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9._/-]*$`)
)

func isValidName(s string) bool { return len(s) <= maxNameBytes && namePattern().MatchString(s) }

// IsValidQueueName reports whether s is a sequence of valid names separated by "/".
func IsValidQueueName(s string) bool {
	return len(s) <= limits.IDBytes && !slices.ContainsFunc(strings.Split(s, "/"), func(part string) bool { return !isValidName(part) })
}

func isValidEnvName(s string) bool { return len(s) <= maxEnvNameBytes && envPattern().MatchString(s) }
func isValidLabelName(s string) bool {
	return len(s) <= limits.IDBytes && labelPattern().MatchString(s)
}

// The rest of this file generates names for unnamed jobs from the command or the file name.

const maxGeneratedNameBytes = 32 // leaves space for the numeric suffix

// interpreters are programs whose first non-flag argument makes a better job name than the program
// itself.
var interpreters = map[string]bool{"python": true, "python3": true, "bash": true, "sh": true, "dash": true, "zsh": true,
	"node": true, "ruby": true, "perl": true, "torchrun": true, "uv": true, "env": true, "nice": true, "time": true, "exec": true}

// NameFromCommand generates the name prefix for an unnamed job. The prefix is the base name of the
// program, or of the script if the program is an interpreter. The result is always a valid
// generate_name.
func NameFromCommand(command []string) string {
	for i, word := range command {
		if i > 0 && (strings.HasPrefix(word, "-") || word == "run") {
			continue
		}
		base := path.Base(word)
		if i+1 < len(command) && interpreters[base] {
			continue
		}
		if strings.ContainsAny(word, " \t\n;|&<>$(") {
			break
		}
		return sanitizeName(strings.TrimSuffix(base, path.Ext(base)))
	}
	if len(command) > 0 {
		return sanitizeName(path.Base(command[0]))
	}
	return sanitizeName("")
}

// NameFromText converts arbitrary text to a valid generate_name.
func NameFromText(text string) string { return sanitizeName(text) }

// sanitizeName converts arbitrary text to a valid name.
func sanitizeName(text string) string {
	var b strings.Builder
	for _, r := range strings.ToLower(text) {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9' && b.Len() > 0:
			b.WriteRune(r)
		case b.Len() > 0 && !strings.HasSuffix(b.String(), "-"):
			b.WriteByte('-')
		}
		if b.Len() >= maxGeneratedNameBytes {
			break
		}
	}
	if name := strings.Trim(b.String(), "-"); name != "" {
		return name
	}
	return "job"
}
