package textfile

import (
	"fmt"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// This file parses the common syntax of Docker's and dotenv's environment files. It does not use a
// dotenv library, because those expand the "$" in a value, and Docker does not.

var (
	envName         = lazyregexp.New(`^[ \t]*(?:export[ \t]+)?([A-Za-z_][A-Za-z0-9_.-]*)[ \t]*(=|$)`)
	envComment      = lazyregexp.New(`[ \t]#.*`)
	envSingleQuoted = lazyregexp.New(`^'([^']*)'[ \t]*(?:#.*)?(?:\n|$)`)
	envDoubleQuoted = lazyregexp.New(`^"((?:[^"\\]|\\(?s:.))*)"[ \t]*(?:#.*)?(?:\n|$)`)
	envEscapes      = strings.NewReplacer(`\n`, "\n", `\r`, "\r", `\t`, "\t", `\"`, `"`, `\\`, `\`)
)

// ParseEnv returns the variables of a normalized environment file. A line with only a name takes the
// value from lookup, and has no effect if there is none. Errors contain no values, which can be secret.
func ParseEnv(text string, lookup func(name string) (string, bool)) (map[string]string, error) {
	variables := map[string]string{}
	for rest := text; rest != ""; {
		next, problem := parseEnvEntry(rest, variables, lookup)
		if problem != "" {
			line := 1 + strings.Count(text[:len(text)-len(rest)], "\n")
			return nil, fmt.Errorf("line %d: %s", line, problem)
		}
		rest = next
	}
	return variables, nil
}

// parseEnvEntry adds the first entry of text to variables, and returns the text after that entry.
func parseEnvEntry(text string, variables map[string]string, lookup func(string) (string, bool)) (rest, problem string) {
	line, rest, _ := strings.Cut(text, "\n")
	if trimmed := strings.TrimSpace(line); trimmed == "" || trimmed[0] == '#' {
		return rest, ""
	}
	head := envName().FindStringSubmatch(line)
	if head == nil {
		return "", "expected NAME=VALUE"
	}
	name := head[1]
	if head[2] == "" {
		if value, isSet := lookup(name); isSet {
			variables[name] = value
		}
		return rest, ""
	}
	quoted := strings.TrimLeft(text[len(head[0]):], " \t")
	if match := envSingleQuoted().FindStringSubmatch(quoted); match != nil {
		variables[name] = match[1]
		return quoted[len(match[0]):], ""
	}
	if match := envDoubleQuoted().FindStringSubmatch(quoted); match != nil {
		variables[name] = envEscapes.Replace(match[1])
		return quoted[len(match[0]):], ""
	}
	if strings.HasPrefix(quoted, `"`) || strings.HasPrefix(quoted, "'") {
		return "", "the value of " + name + " starts with a quote, but does not end with the matching quote"
	}
	value := envComment().ReplaceAllString(line[len(head[0]):], "")
	variables[name] = strings.TrimSpace(value)
	return rest, ""
}
