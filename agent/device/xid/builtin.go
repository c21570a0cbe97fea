package xid

import (
	_ "embed"
	"fmt"
	"strconv"
	"strings"
	"sync"
)

// builtinTableText is the human-readable table of default actions for NVIDIA XID errors.
//
//go:embed xids.txt
var builtinTableText string

// builtinEntries returns the parsed built-in table, with one entry per XID code.
var builtinEntries = sync.OnceValue(func() []Entry { return parseBuiltinTable(builtinTableText) })

// parseBuiltinTable parses the built-in table. It panics on a malformed line; a test checks the
// embedded table.
func parseBuiltinTable(text string) (rows []Entry) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		x, first, last, err := parseBuiltinLine(line)
		if err != nil {
			panic(fmt.Sprintf("xids.txt: %s: %v", line, err))
		}
		for x.Code = first; x.Code <= last; x.Code++ {
			rows = append(rows, x)
		}
	}
	return rows
}

// parseBuiltinLine parses a line with five columns: code or code range, advice, action, meaning and
// rationale.
func parseBuiltinLine(line string) (x Entry, first, last uint32, err error) {
	parts := strings.Split(line, "|")
	if len(parts) != 5 {
		return x, 0, 0, fmt.Errorf("the line has %d columns, expected 5", len(parts))
	}
	for i := range parts {
		parts[i] = strings.TrimSpace(parts[i])
	}
	from, to, isRange := strings.Cut(parts[0], "-")
	if !isRange {
		to = from
	}
	low, err1 := strconv.ParseUint(from, 10, 16)
	high, err2 := strconv.ParseUint(to, 10, 16)
	action, known := parseAction(parts[2])
	if err1 != nil || err2 != nil || low > high || !known {
		return x, 0, 0, fmt.Errorf("invalid XID codes %q or action %q", parts[0], parts[2])
	}
	return Entry{Advice: parts[1], Action: action, Meaning: parts[3], Rationale: parts[4]}, uint32(low), uint32(high), nil
}
