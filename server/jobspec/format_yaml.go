package jobspec

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// yamlMapping holds the lines of a YAML mapping in the style of a handwritten job file. Each method
// adds one key. Except for literal, the methods omit a key whose value is empty or zero.
type yamlMapping []string

// A string that matches one of these patterns needs no quotes, unless it is in reservedWords.
var (
	plainWord = lazyregexp.New(`^(--?)?[A-Za-z_/][\w./=@+-]*$`)                      // also in a [list] and as a key
	plainLine = lazyregexp.New(`^[A-Za-z_/][\w./=@+$-]*(:\w+)?( [\w./=@+$;&|-]+)*$`) // only as the value of a key
)

var reservedWords = []string{"true", "false", "null"}

func yamlString(s string, plain bool) string {
	if plain && !slices.Contains(reservedWords, strings.ToLower(s)) {
		return s
	}
	return strconv.Quote(s) // Go's escape sequences are valid in YAML
}

func yamlWord(s string) string { return yamlString(s, plainWord().MatchString(s)) }

func (m yamlMapping) marshal() []byte { return []byte(strings.Join(m, "\n") + "\n") }

// literal adds a value that is already YAML.
func (m *yamlMapping) literal(key, value string) { *m = append(*m, yamlWord(key)+": "+value) }

func (m *yamlMapping) indent(lines []string) {
	for _, line := range lines {
		if line != "" {
			line = "  " + line
		}
		*m = append(*m, line)
	}
}

func (m *yamlMapping) text(key, s string) {
	body, newline := strings.CutSuffix(s, "\n")
	switch {
	case s == "":
	case !strings.Contains(s, "\n") || !fitsLiteralBlock(body):
		m.literal(key, yamlString(s, plainLine().MatchString(s)))
	case newline:
		m.literal(key, "|")
		m.indent(strings.Split(body, "\n"))
	default:
		m.literal(key, "|-")
		m.indent(strings.Split(body, "\n"))
	}
}

// fitsLiteralBlock reports whether a literal block preserves s, also in an editor that strips
// trailing spaces.
func fitsLiteralBlock(s string) bool {
	return s != "" && s == strings.TrimSpace(s) && !strings.Contains(s, " \n") &&
		!strings.ContainsFunc(s, func(r rune) bool { return r != '\n' && !strconv.IsPrint(r) })
}

func (m *yamlMapping) textMap(key string, values map[string]string) {
	var inner yamlMapping
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if values[name] == "" {
			inner.literal(name, `""`)
		}
		inner.text(name, values[name])
	}
	m.mapping(key, inner)
}

func (m *yamlMapping) list(key string, items []string) {
	if len(items) == 0 {
		return
	}
	words := make([]string, len(items))
	for i, item := range items {
		words[i] = yamlWord(item)
	}
	m.literal(key, "["+strings.Join(words, ", ")+"]")
}

func (m *yamlMapping) mapping(key string, inner yamlMapping) {
	if len(inner) > 0 {
		*m = append(*m, yamlWord(key)+":")
		m.indent(inner)
	}
}

func (m *yamlMapping) mappings(key string, items []yamlMapping) {
	var list yamlMapping
	for _, item := range items {
		if len(item) > 0 {
			list = append(list, "- "+item[0])
			list.indent(item[1:])
		}
	}
	m.mapping(key, list)
}

func (m *yamlMapping) flag(key string, on bool) {
	if on {
		m.literal(key, "true")
	}
}

func (m *yamlMapping) integer(key string, n int32) { m.number(key, float64(n)) }

func (m *yamlMapping) number(key string, n float64) {
	if n != 0 {
		m.literal(key, strconv.FormatFloat(n, 'f', -1, 64))
	}
}

func (m *yamlMapping) duration(key string, ms int64) {
	if ms != 0 {
		m.literal(key, FormatDuration(ms))
	}
}

// size adds a number of bytes in the unit that gives the shortest exact text.
func (m *yamlMapping) size(key string, bytes int64) {
	if bytes == 0 {
		return
	}
	shortest := strconv.FormatInt(bytes, 10)
	for _, u := range byteUnits {
		if text := strconv.FormatInt(bytes/u.multiplier, 10) + u.name; bytes%u.multiplier == 0 && len(text) < len(shortest) {
			shortest = text
		}
	}
	m.literal(key, shortest)
}
