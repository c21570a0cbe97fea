package slurm

import (
	"errors"
	"fmt"
	"strings"
)

// Prefixes of the lines in a script's header.
const (
	directivePrefix = "#SBATCH"
	fieldPrefix     = "#LLMOS"
)

// A Directive is one #SBATCH line of a script.
type Directive struct {
	Line     int
	Settings []Setting
	Err      error // why the line is invalid
}

// Header holds the lines of a script that come before its first command.
type Header struct {
	Directives []Directive
	// Fields is a job file with the text of the #LLMOS lines at their line numbers. It is empty if the
	// script has no such lines.
	Fields string
	// LateLines holds the numbers of the #SBATCH and #LLMOS lines after the first command, which have no
	// effect.
	LateLines []int
}

// CheckScript returns an error if a node could not execute the script.
func CheckScript(script string) error {
	switch {
	case strings.TrimSpace(script) == "":
		return errors.New("the batch script is empty")
	case strings.HasPrefix(script, "\xff\xfe") || strings.HasPrefix(script, "\xfe\xff"):
		return errors.New("the batch script is encoded in UTF-16; save it as UTF-8")
	case strings.HasPrefix(script, "\xef\xbb\xbf"):
		return errors.New("the batch script starts with a byte order mark; save it as UTF-8 without one, or run dos2unix on it")
	case strings.Contains(script, "\x00"):
		return errors.New("the batch script contains NUL bytes; to run a binary, use --wrap")
	case !strings.HasPrefix(script, "#!"):
		return errors.New("the first line of the batch script must be #! and the path of an interpreter, such as #!/bin/bash")
	case strings.Contains(script, "\r\n") || !strings.Contains(script, "\n") && strings.Contains(script, "\r"):
		return errors.New(`the batch script contains DOS line breaks (\r\n) instead of Unix line breaks (\n); run dos2unix on it`)
	}
	return nil
}

// Interpreter returns the program in the first line of a script, and its optional argument.
func Interpreter(script string) []string {
	line, _, _ := strings.Cut(strings.TrimPrefix(script, "#!"), "\n")
	line = strings.TrimSpace(line)
	if i := strings.IndexAny(line, " \t"); i >= 0 {
		return []string{line[:i], strings.TrimSpace(line[i:])}
	}
	return []string{line}
}

// ReadHeader parses the #SBATCH and #LLMOS lines of a script.
func ReadHeader(script string) (h Header) {
	number, inHeader := 0, true
	for line := range strings.SplitSeq(script, "\n") {
		number++
		arguments, isDirective := strings.CutPrefix(line, directivePrefix)
		field, isField := strings.CutPrefix(line, fieldPrefix+" ")
		switch trimmed := strings.TrimSpace(line); {
		case !inHeader:
			if isDirective || isField {
				h.LateLines = append(h.LateLines, number)
			}
		case isDirective:
			d := Directive{Line: number}
			d.Settings, d.Err = scanDirective(arguments)
			h.Directives = append(h.Directives, d)
		case isField:
			h.Fields += strings.Repeat("\n", number-1-strings.Count(h.Fields, "\n")) + field + "\n"
		case trimmed != "" && trimmed[0] != '#':
			inHeader = false
		}
	}
	return h
}

// HasDirectives reports whether text is a script with an #SBATCH line in its header.
func HasDirectives(text string) bool {
	return strings.HasPrefix(text, "#") && len(ReadHeader(text).Directives) > 0
}

// Values returns the options of all directives.
func (h Header) Values() (Values, error) {
	var all []Setting
	for _, d := range h.Directives {
		err := d.Err
		if err == nil {
			_, err = Collect(d.Settings)
		}
		if err != nil {
			return nil, fmt.Errorf("line %d of the batch script: %w", d.Line, err)
		}
		all = append(all, d.Settings...)
	}
	return Collect(all)
}

func scanDirective(text string) ([]Setting, error) {
	words, err := splitDirective(text)
	if err != nil {
		return nil, err
	}
	settings, operands, err := Scan(Sbatch, words)
	switch {
	case err != nil || len(operands) == 0:
		return settings, err
	case operands[0] == "hetjob" || operands[0] == "packjob":
		return settings, ErrHeterogeneous
	}
	return settings, fmt.Errorf("%q is not an option", operands[0])
}

// ErrHeterogeneous rejects a job with several components.
var ErrHeterogeneous = errors.New("llmos does not support heterogeneous jobs (hetjob). Use a job file with several roles")

// splitDirective splits text into words. It handles quotes, backslashes and comments.
func splitDirective(text string) (words []string, _ error) {
	var word strings.Builder
	var quote byte
	inWord := false
	for i := 0; i < len(text) && (text[i] != '#' || quote != 0); i++ {
		switch c := text[i]; {
		case c == '\\' && i+1 < len(text):
			i++
			word.WriteByte(text[i])
			inWord = true
		case quote != 0 && c == quote:
			quote = 0
		case quote == 0 && (c == '"' || c == '\''):
			quote, inWord = c, true
		case quote == 0 && (c == ' ' || c == '\t'):
			if inWord {
				words = append(words, word.String())
			}
			word.Reset()
			inWord = false
		default:
			word.WriteByte(c)
			inWord = true
		}
	}
	if quote != 0 {
		return words, fmt.Errorf("the quote %c is not closed", quote)
	}
	if inWord {
		words = append(words, word.String())
	}
	return words, nil
}
