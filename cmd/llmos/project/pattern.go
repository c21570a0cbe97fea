package project

import (
	"slices"
	"strings"
)

// This file parses and matches patterns in .gitignore syntax. Like git, it compares bytes and not
// characters, and folds only the case of ASCII letters.

// pattern is one line of an ignore file.
type pattern struct {
	segments []segment
	depth    int  // path elements that lead to the directory of the ignore file
	negated  bool // the line starts with !
	dirOnly  bool // the line ends with a slash
	anchored bool // the pattern matches a whole path and not only its last element
}

// segment is the part of a pattern between two slashes.
type segment struct {
	// steps has the bytes that each position accepts. A nil step is a *.
	steps    []*byteSet
	literal  bool // the segment has no wildcards
	globstar bool // the segment is **, which matches zero or more path elements
}

type byteSet [4]uint64

func (s *byteSet) has(c byte) bool { return s[c>>6]&(1<<(c&63)) != 0 }

func (s *byteSet) addRange(first, last byte) {
	for c := int(first); c <= int(last); c++ {
		s[c>>6] |= 1 << (c & 63)
	}
}

// addOtherCase adds the other case of each ASCII letter in s.
func (s *byteSet) addOtherCase() {
	const upper = (1<<26 - 1) << ('A' - 64)
	s[1] |= s[1]&upper<<32 | s[1]>>32&upper
}

var anyByte = &byteSet{^uint64(0), ^uint64(0), ^uint64(0), ^uint64(0)}

// namedClasses has the first and the last byte of each range in a class such as [:alpha:].
var namedClasses = map[string]string{"alnum": "09AZaz", "alpha": "AZaz", "blank": "\t\t  ", "cntrl": "\x00\x1f\x7f\x7f", "digit": "09", "graph": "!~",
	"lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "\t\n\r\r  ", "upper": "AZ", "xdigit": "09AFaf"}

// parsePatterns returns the patterns of an ignore file whose directory is depth elements below the
// root. It drops malformed patterns, because they match nothing in git.
func parsePatterns(text string, depth int, foldCase bool) (patterns []pattern) {
	for line := range strings.SplitSeq(strings.TrimPrefix(text, "\ufeff"), "\n") {
		line = trimTrailingSpaces(strings.TrimSuffix(line, "\r"))
		if strings.HasPrefix(line, "#") {
			continue
		}
		p := pattern{depth: depth}
		line, p.negated = strings.CutPrefix(line, "!")
		line, p.dirOnly = strings.CutSuffix(line, "/")
		p.anchored = strings.Contains(line, "/")
		line = strings.TrimPrefix(line, "/")
		if p.segments = parseSegments(line, foldCase); line != "" && p.segments != nil {
			patterns = append(patterns, p)
		}
	}
	return patterns
}

// trimTrailingSpaces removes the spaces at the end of line that no backslash escapes.
func trimTrailingSpaces(line string) string {
	trimmed := strings.TrimRight(line, " ")
	backslashes := len(trimmed) - len(strings.TrimRight(trimmed, `\`))
	if backslashes%2 == 1 && len(trimmed) < len(line) {
		return line[:len(trimmed)+1]
	}
	return trimmed
}

// parseSegments splits a pattern at its slashes. It returns nil if the pattern is malformed.
func parseSegments(text string, foldCase bool) (segments []segment) {
	current := segment{literal: true}
	finish := func(mayBeEmpty bool) {
		onlyStars := !slices.ContainsFunc(current.steps, func(step *byteSet) bool { return step != nil })
		switch {
		case !onlyStars || len(current.steps) < 2:
			segments = append(segments, current)
		case mayBeEmpty:
			segments = append(segments, segment{globstar: true})
		default:
			segments = append(segments, current, segment{globstar: true})
		}
		current = segment{literal: true}
	}
	for text != "" {
		c := text[0]
		text = text[1:]
		var step *byteSet
		switch c {
		case '/':
			finish(true)
			continue
		case '*':
			current.literal = false
		case '?':
			step, current.literal = anyByte, false
		case '[':
			if step, text = parseClass(text, foldCase); step == nil {
				return nil
			}
			current.literal = false
		case '\\':
			if text == "" {
				return nil
			}
			if c, text = text[0], text[1:]; c == '/' {
				finish(false)
				continue
			}
			fallthrough
		default:
			step = &byteSet{}
			if step.addRange(c, c); foldCase {
				step.addOtherCase()
			}
		}
		current.steps = append(current.steps, step)
	}
	finish(false)
	return segments
}

// parseClass parses the text after a [, and returns the class and the text after its ]. The class
// is nil if it is malformed.
func parseClass(text string, foldCase bool) (class *byteSet, rest string) {
	class = &byteSet{}
	negated := strings.HasPrefix(text, "!") || strings.HasPrefix(text, "^")
	if negated {
		text = text[1:]
	}
	next := func() (c byte) {
		if len(text) > 1 && text[0] == '\\' {
			text = text[1:]
		}
		c, text = text[0], text[1:]
		return c
	}
	for first := true; first || !strings.HasPrefix(text, "]"); first = false {
		if text == "" {
			return nil, ""
		}
		if name, after, ok := cutNamedClass(text); ok {
			ranges, known := namedClasses[name]
			if !known {
				return nil, ""
			}
			for i := 0; i < len(ranges); i += 2 {
				class.addRange(ranges[i], ranges[i+1])
			}
			text = after
			continue
		}
		c := next()
		class.addRange(c, c)
		if len(text) > 1 && text[0] == '-' && text[1] != ']' {
			text = text[1:]
			class.addRange(c, next())
		}
	}
	if foldCase {
		class.addOtherCase()
	}
	if negated {
		for i := range class {
			class[i] = ^class[i]
		}
	}
	return class, text[1:]
}

// cutNamedClass splits text that starts with [:name:] into the name and the remaining text.
func cutNamedClass(text string) (name, rest string, ok bool) {
	if text, ok = strings.CutPrefix(text, "[:"); !ok {
		return "", "", false
	}
	name, rest, closed := strings.Cut(text, "]")
	name, ok = strings.CutSuffix(name, ":")
	return name, rest, ok && closed
}

// escapePattern returns a pattern that matches name literally.
func escapePattern(name string) string {
	escaped := patternEscaper.Replace(name)
	if trimmed, ok := strings.CutSuffix(escaped, " "); ok {
		return trimmed + `\ `
	}
	return escaped
}

var patternEscaper = strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`)

// matches reports whether s matches one path element. After a mismatch, only the latest * takes
// another byte, so the time is at most the product of the two lengths.
func (s *segment) matches(name string) bool {
	steps := s.steps
	for len(steps) > 0 && steps[len(steps)-1] != nil { // most names differ in their extension
		if name == "" || !steps[len(steps)-1].has(name[len(name)-1]) {
			return false
		}
		steps, name = steps[:len(steps)-1], name[:len(name)-1]
	}
	step, star, resume := 0, -1, 0
	for at := 0; at < len(name); {
		switch {
		case step < len(steps) && steps[step] == nil:
			star, resume = step, at
			step++
		case step < len(steps) && steps[step].has(name[at]):
			step++
			at++
		case star < 0:
			return false
		default:
			resume++
			step, at = star+1, resume
		}
	}
	return !slices.ContainsFunc(steps[step:], func(step *byteSet) bool { return step != nil })
}

// matchSegments reports whether segments match all of elements. It treats ** as
// [segment.matches] treats *.
func matchSegments(segments []segment, elements []string) bool {
	next, star, resume := 0, -1, 0
	for at := 0; at < len(elements); {
		switch {
		case next < len(segments) && segments[next].globstar:
			star, resume = next, at
			next++
		case next < len(segments) && segments[next].matches(elements[at]):
			next++
			at++
		case star < 0:
			return false
		default:
			resume++
			next, at = star+1, resume
		}
	}
	return !slices.ContainsFunc(segments[next:], func(s segment) bool { return !s.globstar })
}

// matches reports whether p matches a path itself. A match of a parent directory does not count.
func (p *pattern) matches(elements []string, isDir bool) bool {
	switch {
	case p.dirOnly && !isDir:
		return false
	case p.anchored:
		return matchSegments(p.segments, elements[p.depth:])
	}
	return p.segments[0].matches(elements[len(elements)-1])
}

// hasLiteralName reports whether the last segment of p has no wildcards.
func (p *pattern) hasLiteralName() bool { return p.segments[len(p.segments)-1].literal }

// leadsInto reports whether p spells out a path that continues below the directory dir. A **
// leads into a directory only after a literal segment, so **/a.json leads nowhere.
func (p *pattern) leadsInto(dir []string) bool {
	if len(dir) == p.depth {
		return true
	}
	afterLiteral := false
	for i, s := range p.segments {
		continues := i < len(p.segments)-1
		if s.globstar {
			continues = afterLiteral
		}
		if p.anchored && continues && matchSegments(p.segments[:i+1], dir[p.depth:]) {
			return true
		}
		afterLiteral = afterLiteral || s.literal
	}
	return false
}

// mentions reports whether a literal segment of p matches name.
func (p *pattern) mentions(name string) bool {
	return slices.ContainsFunc(p.segments, func(s segment) bool { return s.literal && s.matches(name) })
}

// excludes reports whether the last pattern that matches a path is not negated.
func excludes(patterns []pattern, elements []string, isDir bool) bool {
	for i := len(patterns) - 1; i >= 0; i-- {
		if patterns[i].matches(elements, isDir) {
			return !patterns[i].negated
		}
	}
	return false
}
