package textfile

import (
	"fmt"

	"github.com/goccy/go-yaml/token"
)

// Limits for hand-written YAML files.
const (
	MaxYAMLDepth   = 32
	maxMappingKeys = 2_048 // parsing time is quadratic in the number of keys
	maxKeyBytes    = 256
)

// CheckYAMLLimits detects input that would make the parser slow: more than limit tokens, long keys,
// large mappings or deep nesting. reason is empty if the input is acceptable. line is 0 if the
// problem concerns the whole file.
func CheckYAMLLimits(tokens token.Tokens, limit int) (line int, reason string) {
	if len(tokens) > limit {
		return 0, fmt.Sprintf("the file has %d YAML tokens; the limit is %d", len(tokens), limit)
	}
	var open []indentBlock
	flow, lastLine, marks := 0, 0, 0
	for i, tk := range tokens {
		if tk.Position == nil {
			continue
		}
		if tk.Position.Line != lastLine {
			lastLine, marks = tk.Position.Line, 0
			if flow == 0 {
				open = updateOpenBlocks(open, tk.Position.Column)
			}
		}
		switch tk.Type {
		case token.MappingStartType, token.SequenceStartType:
			flow++
		case token.MappingEndType, token.SequenceEndType:
			flow = max(flow-1, 0)
		case token.SequenceEntryType, token.MappingKeyType, token.AnchorType, token.TagType, token.MappingValueType:
			if flow == 0 {
				marks++
			}
		}
		switch {
		case flow > MaxYAMLDepth || len(open) > MaxYAMLDepth || marks > MaxYAMLDepth:
			return tk.Position.Line, fmt.Sprintf("the file is nested more than %d levels deep", MaxYAMLDepth)
		case tk.Type != token.MappingValueType:
		case i > 0 && len(tokens[i-1].Value) > maxKeyBytes:
			return tk.Position.Line, fmt.Sprintf("a key is longer than %d bytes", maxKeyBytes)
		case flow == 0 && len(open) > 0:
			if last := &open[len(open)-1]; last.keys == maxMappingKeys {
				return tk.Position.Line, fmt.Sprintf("a mapping has more than %d keys", maxMappingKeys)
			} else {
				last.keys++
			}
		}
	}
	return 0, ""
}

// indentBlock is a run of lines with the same indentation.
type indentBlock struct{ column, keys int }

// updateOpenBlocks returns the stack of open blocks for a line that starts at the given column.
func updateOpenBlocks(open []indentBlock, column int) []indentBlock {
	for len(open) > 0 && open[len(open)-1].column > column {
		open = open[:len(open)-1]
	}
	if len(open) == 0 || open[len(open)-1].column < column {
		open = append(open, indentBlock{column: column})
	}
	return open
}
