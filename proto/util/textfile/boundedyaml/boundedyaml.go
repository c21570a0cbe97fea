// Package boundedyaml parses YAML with bounded time and memory. Every YAML file passes through Parse
// before any code decodes the file. The package imports no protobuf, because the shim links it.
package boundedyaml

import (
	"fmt"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// Limits for YAML files.
const (
	MaxTokens      = 1_000_000 // for file types that have no lower limit
	MaxDepth       = 32
	maxMappingKeys = 2_048 // parsing time is quadratic in the number of keys
	maxKeyBytes    = 256
	// maxPathBytes limits the length of the enclosing keys, summed over all tokens. The parser stores
	// the full path of every value.
	maxPathBytes       = 32 << 20
	maxDocumentMarkers = 100 // parsing time is quadratic in the number of documents
	// maxTabScanBytes limits the rest of the line, summed over all tabs. The lexer reads the rest of
	// the line for each tab in a double-quoted string.
	maxTabScanBytes = 64 << 20
)

const simplifyHint = "simplify the YAML structure of the file"

// LimitError reports that a file exceeds a limit of Parse.
type LimitError struct {
	Line    int // 0 if the error concerns the whole file
	Message string
	Hint    string
}

func (e *LimitError) Error() string { return e.Message + "; " + e.Hint }

func limitErrorf(line int, hint, format string, args ...any) error {
	return &LimitError{Line: line, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// Parse returns the syntax tree of text. It returns a *LimitError if the text has more than
// maxTokens tokens, is too complex for the parser, or has aliases that repeat too much content. The
// parser can panic, and textfile.RunYAMLParser recovers from that.
func Parse(text []byte, maxTokens int, options ...parser.Option) (*ast.File, error) {
	tokens, err := Tokenize(string(text), maxTokens)
	if err != nil {
		return nil, err
	}
	if err := checkStructure(tokens); err != nil {
		return nil, err
	}
	file, err := parser.Parse(tokens, 0, options...)
	if err != nil {
		return nil, err
	}
	if err := checkAliasExpansion(file); err != nil {
		return nil, err
	}
	return file, nil
}

// Unmarshal decodes text into a Go value, unless Parse rejects the text.
func Unmarshal(text []byte, into any, options ...yaml.DecodeOption) error {
	if _, err := Parse(text, MaxTokens); err != nil {
		return err
	}
	return yaml.UnmarshalWithOptions(text, into, options...)
}

// Tokenize returns the tokens of text, or an error if there are more than limit. One byte can become
// a token of about 200 bytes, and the lexer cannot stop early. Tokenize therefore tries growing
// prefixes of a long text, so that the lexer never holds more than a few times limit tokens.
func Tokenize(text string, limit int) (token.Tokens, error) {
	if err := checkTabs(text); err != nil {
		return nil, err
	}
	step := max(2*limit, len(text)/8)
	for end := step; end < len(text); end += step {
		// The cut can split the last value into two tokens.
		if len(lexer.Tokenize(text[:end])) > limit+2 {
			return nil, limitErrorf(0, simplifyHint, "the file has too many YAML tokens; the limit is %d", limit)
		}
	}
	tokens := lexer.Tokenize(text)
	if len(tokens) > limit {
		return nil, limitErrorf(0, simplifyHint, "the file has %d YAML tokens; the limit is %d", len(tokens), limit)
	}
	return tokens, nil
}

// checkTabs rejects text that exceeds maxTabScanBytes.
func checkTabs(text string) error {
	line := 1
	tabs := 0 // on this line so far
	scanned := 0
	for i := range len(text) {
		switch text[i] {
		case '\n':
			line++
			tabs = 0
		case '\t':
			tabs++
		}
		scanned += tabs
		if scanned > maxTabScanBytes {
			return limitErrorf(line, `split the line, or write each tab as \t inside double quotes`, "the file has too many tabs on long lines")
		}
	}
	return nil
}

// checkStructure rejects input that would make the parser slow or large: long keys, large mappings,
// deep nesting and many documents.
func checkStructure(tokens token.Tokens) error {
	var s structure
	for _, tk := range tokens {
		if tk.Position == nil {
			continue
		}
		if err := s.addToken(tk); err != nil {
			return err
		}
	}
	return nil
}

// structure tracks the nesting of a sequence of tokens.
type structure struct {
	blocks       []indentBlock // open blocks, outermost first
	flowKeyBytes []int         // the longest key in each open bracket or brace
	line         int
	marks        int // indicators on this line that open a level
	lineKeyBytes int // all keys on this line, outside brackets and braces
	lastBytes    int // the last token other than a comment
	markers      int // document markers
	pathBytes    int // see maxPathBytes
}

// indentBlock is a run of lines with the same indentation.
type indentBlock struct {
	column   int
	keys     int
	keyBytes int // the largest structure.lineKeyBytes of the block's lines
}

func (s *structure) addToken(tk *token.Token) error {
	if tk.Position.Line != s.line {
		s.startLine(tk.Position)
	}
	flow := len(s.flowKeyBytes)
	switch tk.Type {
	case token.DocumentHeaderType, token.DocumentEndType:
		s.markers++
		if s.markers > maxDocumentMarkers {
			return limitErrorf(s.line, "put one YAML document in each file", "the file has more than %d document markers (--- or ...)", maxDocumentMarkers)
		}
	case token.MappingStartType, token.SequenceStartType:
		s.flowKeyBytes = append(s.flowKeyBytes, 0)
	case token.MappingEndType, token.SequenceEndType:
		s.flowKeyBytes = s.flowKeyBytes[:max(flow-1, 0)]
	case token.SequenceEntryType, token.MappingKeyType, token.AnchorType, token.TagType, token.MappingValueType:
		if flow == 0 {
			s.marks++
		}
	}
	if max(len(s.flowKeyBytes), len(s.blocks), s.marks) > MaxDepth {
		return limitErrorf(s.line, simplifyHint, "the file is nested more than %d levels deep", MaxDepth)
	}
	if tk.Type == token.MappingValueType {
		if err := s.addKey(s.lastBytes); err != nil {
			return err
		}
	}
	if tk.Type != token.CommentType {
		s.lastBytes = len(tk.Value)
	}
	return s.addPath()
}

func (s *structure) startLine(at *token.Position) {
	s.line = at.Line
	s.marks = 0
	s.lineKeyBytes = 0
	if len(s.flowKeyBytes) > 0 {
		return
	}
	for len(s.blocks) > 0 && s.blocks[len(s.blocks)-1].column > at.Column {
		s.blocks = s.blocks[:len(s.blocks)-1]
	}
	if len(s.blocks) == 0 || s.blocks[len(s.blocks)-1].column < at.Column {
		s.blocks = append(s.blocks, indentBlock{column: at.Column})
	}
}

func (s *structure) addKey(length int) error {
	if length > maxKeyBytes {
		return limitErrorf(s.line, simplifyHint, "a key is longer than %d bytes", maxKeyBytes)
	}
	if flow := len(s.flowKeyBytes); flow > 0 {
		s.flowKeyBytes[flow-1] = max(s.flowKeyBytes[flow-1], length)
		return nil
	}
	if len(s.blocks) == 0 {
		return nil
	}
	block := &s.blocks[len(s.blocks)-1]
	if block.keys == maxMappingKeys {
		return limitErrorf(s.line, simplifyHint, "a mapping has more than %d keys", maxMappingKeys)
	}
	block.keys++
	s.lineKeyBytes += length
	block.keyBytes = max(block.keyBytes, s.lineKeyBytes)
	return nil
}

// addPath adds an upper bound for the length of the keys that enclose the current token.
func (s *structure) addPath() error {
	for _, block := range s.blocks {
		s.pathBytes += block.keyBytes
	}
	for _, length := range s.flowKeyBytes {
		s.pathBytes += length
	}
	if s.pathBytes > maxPathBytes {
		return limitErrorf(s.line, "use shorter keys or less nesting", "the file has too many values below long, nested keys")
	}
	return nil
}
