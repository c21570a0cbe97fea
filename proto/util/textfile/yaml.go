package textfile

import (
	"bytes"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/token"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/boundedyaml"
)

// This file prepares hand-written YAML for the parser. It normalizes the encoding and rejects
// characters that only look like spaces or quotes.

// lookalikeSpaces names the characters that look like a space or are invisible, but that YAML
// treats as ordinary text.
var lookalikeSpaces = map[rune]string{'\u00a0': "a no-break space", '\u202f': "a narrow no-break space", '\u2007': "a figure space",
	'\u200b': "a zero-width space", '\u2060': "a word joiner", '\ufeff': "a byte-order mark", '\u00ad': "a soft hyphen"}

const (
	typographicQuotes = "“”„‟‘’‚‛"
	replacementChar   = '\ufffd' // inserted by editors for undecodable bytes
	spaceHint         = "replace the character with a regular space; if the character is intended, put the text in quotes"
	suspiciousChars   = "\t" + typographicQuotes + "\ufffd\u00a0\u202f\u2007\u200b\u2060\ufeff\u00ad"
	tabMessage        = "found a tab where YAML requires spaces"
)

// NormalizeYAML normalizes a YAML file and rejects lookalike characters. An error is a *fault.Error
// with a line number.
func NormalizeYAML(src []byte) (text []byte, err error) {
	return NormalizeYAMLWithLimit(src, boundedyaml.MaxTokens)
}

// NormalizeYAMLWithLimit is like NormalizeYAML for a file type with a lower token limit. It does not
// check the characters of a file with more than maxTokens tokens, which boundedyaml.Parse rejects.
func NormalizeYAMLWithLimit(src []byte, maxTokens int) (text []byte, err error) {
	if text, err = Normalize(src); err != nil || !bytes.ContainsAny(text, suspiciousChars) {
		return text, err
	}
	var tokens token.Tokens
	_, message := RunYAMLParser(func() (err error) {
		tokens, err = boundedyaml.Tokenize(string(text), maxTokens)
		return err
	})
	if message != "" {
		return text, nil // the parser reports the error later
	}
	for i, t := range tokens {
		block := 0
		if i > 0 && (tokens[i-1].Type == token.LiteralType || tokens[i-1].Type == token.FoldedType) {
			block = tokens[i-1].Position.Line + 1
		}
		if invalidErr := checkTokenChars(t, block); invalidErr != nil {
			return nil, invalidErr
		}
	}
	return text, nil
}

// checkTokenChars returns an error if t contains a character that is probably a mistake. If t is a
// block scalar (after | or >), block is the scalar's first line. Otherwise block is 0.
func checkTokenChars(t *token.Token, block int) error {
	if t.Type == token.CommentType || t.Position == nil {
		return nil
	}
	if t.Type == token.InvalidType && strings.Contains(t.Origin, "\t") {
		return errorWithHint(t.Position.Line, "the file is not valid YAML: "+tabMessage, "indent with spaces")
	}
	quoted := t.Type == token.DoubleQuoteType || t.Type == token.SingleQuoteType
	written, line := strings.TrimLeft(t.Origin, " \n"), t.Position.Line
	if block > 0 {
		written, line = t.Origin, block
	}
	if c, _ := utf8.DecodeRuneInString(written); !quoted && block == 0 && strings.ContainsRune(typographicQuotes, c) {
		return errorWithHint(t.Position.Line, "typographic quotes ("+string(c)+") are not valid quotes in YAML", `use " or ' instead; if the typographic quotes are part of the value, enclose the value in " or '`)
	}
	begins := true // only indentation so far on this line
	for _, c := range written {
		name, space := lookalikeSpaces[c]
		switch {
		case c == '\n':
			line, begins = line+1, true
			continue
		case c == replacementChar:
			return errorWithHint(line, "the line contains a Unicode replacement character (U+FFFD), which an editor inserts for a character that it cannot decode", "retype the original character, and save the file as UTF-8")
		case space && !quoted && (block == 0 || begins):
			return errorWithHint(line, name+" appears where YAML allows only regular spaces", spaceHint)
		}
		begins = begins && c == ' '
	}
	return nil
}

func errorWithHint(line int, message, hint string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s", message).At("", line).Hint("%s", hint)
}

// RunYAMLParser calls parse, which uses goccy/go-yaml, and converts an error or a panic to a line
// number and a one-line message. line is 0 if unknown, and message is empty on success.
func RunYAMLParser(parse func() error) (line int, message string) {
	defer func() {
		if recover() != nil {
			line, message = 0, "the YAML parser failed on this input"
		}
	}()
	err := parse()
	if err == nil {
		return 0, ""
	}
	message = err.Error()
	if limitErr := (*boundedyaml.LimitError)(nil); errors.As(err, &limitErr) {
		line = limitErr.Line
	} else if detailed := yaml.Error(nil); errors.As(err, &detailed) {
		message = detailed.GetMessage()
		if t := detailed.GetToken(); t != nil && t.Position != nil {
			line = t.Position.Line
		}
	}
	message, _, _ = strings.Cut(message, "\n")
	return line, message
}

// UnmarshalYAML decodes text into a Go value and rejects unknown fields. Errors are returned as by
// RunYAMLParser.
func UnmarshalYAML(text []byte, into any) (line int, message string) {
	return RunYAMLParser(func() error { return boundedyaml.Unmarshal(text, into, yaml.Strict()) })
}
