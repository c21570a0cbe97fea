package exec

import (
	"bytes"
	"io"
	"slices"

	"llmos/proto/registryauth"
)

// minRedactedBytes is the minimum length of a secret that is redacted from logs. Shorter values
// would match ordinary text.
const minRedactedBytes = 12

// loadedSecrets holds the secret values that a shim keeps in memory for a task.
type loadedSecrets struct {
	env        []string // NAME=value pairs
	redactions []redaction

	registryLogins registryauth.File
}

type redaction struct{ value, placeholder []byte }

// maxRedactedLines is the number of lines of one secret that are also redacted separately.
const maxRedactedLines = 128

// addRedaction registers a secret for redaction. The value is trimmed, because programs often print
// a secret without the trailing newline. Each line is also a secret, because a logger or a shell can add a
// prefix to each line.
func (s *loadedSecrets) addRedaction(name string, value []byte) {
	parts := [][]byte{value}
	if lines := bytes.Split(bytes.TrimSpace(value), []byte("\n")); len(lines) > 1 {
		parts = append(parts, lines[:min(len(lines), maxRedactedLines)]...)
	}
	for _, part := range parts {
		if part = bytes.TrimSpace(part); len(part) >= minRedactedBytes {
			s.redactions = append(s.redactions, redaction{part, []byte("[secret " + name + "]")})
		}
	}
}

// sortRedactions sorts the longest values first, because one value may be a prefix of another.
func sortRedactions(o loadedSecrets) loadedSecrets {
	slices.SortStableFunc(o.redactions, func(a, b redaction) int { return len(b.value) - len(a.value) })
	return o
}

// redactReader returns a reader that replaces secret values in from with placeholders. Bytes that
// could be the start of a secret are withheld until more input arrives.
func (s loadedSecrets) redactReader(from io.Reader) io.Reader {
	if len(s.redactions) == 0 {
		return from
	}
	return &redactingReader{src: from, secretMatcher: newSecretMatcher(s.redactions)}
}

// redactingReader replaces secret values in a stream.
type redactingReader struct {
	*secretMatcher
	src     io.Reader
	pending []byte // input that may be the start of a secret
	ready   []byte // redacted output not yet returned
	err     error  // error that ended src
}

// Read returns at least one byte or an error. Input is read directly into p, so the common case
// without secrets needs no copy.
func (r *redactingReader) Read(p []byte) (int, error) {
	for len(r.ready) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		text := append(p[:0:len(p)], r.pending...) // allocates a new buffer if p is too short
		if len(text) == cap(text) {
			text = slices.Grow(text, len(p))
		}
		buf := text[len(text):min(cap(text), len(text)+len(p))]
		n, err := r.src.Read(buf)
		text, r.pending, r.err = text[:len(text)+n], r.pending[:0], err
		end := r.safePrefixLen(text)
		if first, at := r.findFirst(text); first != nil && at < end || len(text) > len(p) {
			r.redact(bytes.Clone(text))
			continue
		}
		if r.pending = append(r.pending, text[end:]...); end > 0 {
			return end, nil
		}
	}
	n := copy(p, r.ready)
	r.ready = r.ready[n:]
	return n, nil
}

// redact appends text to r.ready with secrets replaced. A suffix that may be the start of a secret
// goes to r.pending instead.
func (r *redactingReader) redact(text []byte) {
	for {
		end := r.safePrefixLen(text)
		first, at := r.findFirst(text)
		if first == nil || at >= end {
			r.ready, r.pending = append(r.ready, text[:end]...), append(r.pending, text[end:]...)
			return
		}
		r.ready = append(append(r.ready, text[:at]...), first.placeholder...)
		text = text[at+len(first.value):]
	}
}

// safePrefixLen returns the length of the prefix of text that can be redacted without further
// input.
func (r *redactingReader) safePrefixLen(text []byte) int {
	if r.err != nil {
		return len(text)
	}
	return len(text) - r.partialMatchLen(text)
}

// partialMatchLen returns the length of the longest suffix of text that is a proper prefix of a
// secret.
func (r *redactingReader) partialMatchLen(text []byte) (longest int) {
	for _, h := range r.values {
		tail := text[max(0, len(text)-len(h.value)+1):]
		for len(tail) > longest {
			i := bytes.IndexByte(tail, h.value[0])
			if i < 0 {
				break
			}
			if tail = tail[i:]; bytes.HasPrefix(h.value, tail) {
				longest = max(longest, len(tail))
				break
			}
			tail = tail[1:]
		}
	}
	return longest
}
