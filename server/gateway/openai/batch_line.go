package openai

// This file exposes the JSON scanner for the lines of batch files, which can be many megabytes long.

// ScanObject checks that data is exactly one JSON object, and calls member for each top-level
// member. The key is decoded, and the value points into data. ScanObject may call member before it
// finds an error.
func ScanObject(data []byte, member func(key, value []byte)) error {
	s := jsonScanner{b: data}
	return s.scanDocument(func(key, value []byte) error { member(key, value); return nil })
}

// CompactJSON removes the whitespace between the tokens of data in place, and returns the result.
// data must be valid JSON.
func CompactJSON(data []byte) []byte {
	s, out := jsonScanner{b: data}, data[:0]
	for s.skipWhitespace(); s.i < len(data); s.skipWhitespace() {
		from := s.i
		for s.i < len(data) && data[s.i] > ' ' {
			if data[s.i] != '"' {
				s.i++
			} else if s.scanString() != nil {
				s.i = len(data)
			}
		}
		s.i = max(s.i, from+1) // Invalid input must not cause an endless loop.
		out = append(out, data[from:s.i]...)
	}
	return out
}
