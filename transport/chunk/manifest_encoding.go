package chunk

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"llmos/transport/codec"
)

// An encoded manifest has a header line and one text line per entry, followed by the raw hashes of
// all chunks. A file's line lists the file's spans as DTYPE:LENGTH pairs:
//
//	llmos-content 3 CHUNKS
//	d 755 "step-1200"
//	f 644 0:4096,1:734003200 "step-1200/model.safetensors"
//
// Version 2 uses SHA-256 instead of BLAKE3 for the chunk hashes. Version 1 has a size and a hash
// per file instead of spans, and no chunk hashes. All three versions can be read.
const (
	manifestHeaderV1 = "llmos-checkpoint 1\n"
	manifestHeaderV2 = "llmos-content 2 "
	manifestHeaderV3 = "llmos-content 3 "
	noSpans          = "-" // span list of an empty file
)

// Encode returns the canonical encoding of the manifest.
func (m *Manifest) Encode() []byte {
	text := m.encodeEntries(len(m.sums) * len(Sum{}))
	for i := range m.sums {
		text = append(text, m.sums[i][:]...)
	}
	return text
}

// encodeEntries returns the header and entry lines, in a slice with about extraCap bytes of spare
// capacity.
func (m *Manifest) encodeEntries(extraCap int) []byte {
	b := bytes.NewBuffer(make([]byte, 0, 64*(1+len(m.Entries)+len(m.runs))+extraCap))
	switch m.version {
	case manifestV1:
		b.WriteString(manifestHeaderV1)
	case manifestV2:
		fmt.Fprintf(b, "%s%d\n", manifestHeaderV2, m.numChunks)
	default:
		fmt.Fprintf(b, "%s%d\n", manifestHeaderV3, m.numChunks)
	}
	for _, e := range m.Entries {
		switch {
		case e.Dir:
			fmt.Fprintf(b, "d %03o %s\n", e.Mode, strconv.Quote(e.Path))
		case m.version == manifestV1:
			fmt.Fprintf(b, "f %03o %d %x %s\n", e.Mode, e.Size, e.sum, strconv.Quote(e.Path))
		default:
			fmt.Fprintf(b, "f %03o ", e.Mode)
			writeSpans(b, e.spans)
			fmt.Fprintf(b, " %s\n", strconv.Quote(e.Path))
		}
	}
	return b.Bytes()
}

func writeSpans(b *bytes.Buffer, spans []codec.Span) {
	if len(spans) == 0 {
		b.WriteString(noSpans)
	}
	for i, s := range spans {
		if i > 0 {
			b.WriteByte(',')
		}
		b.Write(strconv.AppendUint(b.AvailableBuffer(), uint64(s.DType), 10))
		b.WriteByte(':')
		b.Write(strconv.AppendInt(b.AvailableBuffer(), s.Size, 10))
	}
}

// finalize completes a locally built manifest: it validates the entries, numbers the chunks, stores
// the chunk hashes sums and computes the digest.
func (m *Manifest) finalize(sums []Sum) error {
	if err := m.validateEntries(); err != nil {
		return err
	}
	m.buildChunkIndex()
	if m.sums = sums; len(sums) != m.numChunks {
		panic(fmt.Sprintf("got %d checksums for %d chunks", len(sums), m.numChunks))
	}
	data := m.Encode()
	if len(data) > MaxManifestBytes {
		return fmt.Errorf("the manifest is %d bytes long; the limit is %d", len(data), MaxManifestBytes)
	}
	m.digest = sha256.Sum256(data)
	return nil
}

// DecodeManifest decodes an untrusted manifest whose digest must be d. Only the canonical encoding
// produced by Encode is accepted; otherwise the error wraps ErrCorrupt. The result is safe to
// create on disk: every path is unique, lies under the first entry and follows its parent
// directory.
func DecodeManifest(d Digest, data []byte) (*Manifest, error) {
	if len(data) > MaxManifestBytes {
		return nil, fmt.Errorf("%w: the manifest is %d bytes long; the limit is %d", ErrCorrupt, len(data), MaxManifestBytes)
	}
	if sha256.Sum256(data) != d {
		return nil, fmt.Errorf("%w: the manifest does not match its digest", ErrCorrupt)
	}
	m, err := parseManifest(data)
	if err != nil {
		return nil, fmt.Errorf("%w: invalid manifest: %w", ErrCorrupt, err)
	}
	m.digest = d
	return m, nil
}

func parseManifest(data []byte) (*Manifest, error) {
	m := &Manifest{}
	text, sums, err := m.parseHeader(data)
	if err != nil {
		return nil, err
	}
	for n := 1; len(text) > 0; n++ {
		line, after, ended := bytes.Cut(text, []byte("\n"))
		if !ended {
			return nil, errors.New("the last line is truncated")
		}
		if n > MaxEntries {
			return nil, fmt.Errorf("there are more than %d entries", MaxEntries)
		}
		e, err := parseEntryLine(string(line), m.version == manifestV1)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", n, err)
		}
		m.Entries = append(m.Entries, e)
		text = after
	}
	if err := m.validateEntries(); err != nil {
		return nil, err
	}
	m.buildChunkIndex()
	if m.version != manifestV1 {
		if len(sums) != m.numChunks*len(Sum{}) {
			return nil, fmt.Errorf("the number of checksums does not match the %d chunks", m.numChunks)
		}
		m.sums = make([]Sum, m.numChunks)
		for i := range m.sums {
			m.sums[i] = Sum(sums[i*len(Sum{}):])
		}
	}
	if !bytes.Equal(m.encodeEntries(0), data[:len(data)-len(sums)]) {
		return nil, errors.New("the encoding is not canonical")
	}
	return m, nil
}

// parseHeader sets the manifest version and splits the rest of data into entry lines and chunk
// hashes.
func (m *Manifest) parseHeader(data []byte) (text, sums []byte, err error) {
	if rest, ok := bytes.CutPrefix(data, []byte(manifestHeaderV1)); ok {
		m.version = manifestV1
		return rest, nil, nil
	}
	line, _, _ := bytes.Cut(data[:min(len(data), 64)], []byte("\n"))
	count, now := bytes.CutPrefix(line, []byte(manifestHeaderV3))
	if !now {
		m.version = manifestV2
		count, now = bytes.CutPrefix(line, []byte(manifestHeaderV2))
	}
	if !now {
		return nil, nil, errors.New("the manifest header is missing")
	}
	n, err := strconv.ParseUint(string(count), 10, 32)
	rest := data[min(len(line)+1, len(data)):]
	if err != nil || n > uint64(len(rest)/len(Sum{})) {
		return nil, nil, fmt.Errorf("invalid chunk count %q", count)
	}
	at := len(rest) - int(n)*len(Sum{})
	return rest[:at], rest[at:], nil
}

func parseEntryLine(line string, first bool) (e Entry, err error) {
	kind, rest, _ := strings.Cut(line, " ")
	e.Dir = kind == "d"
	if !e.Dir && kind != "f" {
		return e, fmt.Errorf("unknown entry type %q", kind)
	}
	mode, rest, _ := strings.Cut(rest, " ")
	bits, err := strconv.ParseUint(mode, 8, 32)
	if err != nil || bits > uint64(fs.ModePerm) {
		return e, fmt.Errorf("invalid file mode %q", mode)
	}
	e.Mode = fs.FileMode(bits)
	if !e.Dir {
		var what string
		what, rest, _ = strings.Cut(rest, " ")
		if first {
			var sum string
			sum, rest, _ = strings.Cut(rest, " ")
			err = e.decodeV1SizeAndSum(what, sum)
		} else {
			err = e.decodeSpans(what)
		}
		if err != nil {
			return e, err
		}
	}
	if e.Path, err = strconv.Unquote(rest); err != nil || !strings.HasPrefix(rest, `"`) {
		return e, fmt.Errorf("invalid path %s", rest)
	}
	return e, nil
}

// decodeSpans parses a file's span list and sets the file's size.
func (e *Entry) decodeSpans(text string) error {
	if text == noSpans {
		return nil
	}
	for more := true; more; {
		var one string
		one, text, more = strings.Cut(text, ",")
		kind, size, _ := strings.Cut(one, ":")
		t, err := strconv.ParseUint(kind, 10, 8)
		n, nerr := strconv.ParseInt(size, 10, 64)
		if err != nil || nerr != nil || n <= 0 || n > maxContentBytes-e.Size {
			return fmt.Errorf("invalid file span %q", one)
		}
		e.spans = append(e.spans, codec.Span{Offset: e.Size, Size: n, DType: codec.DType(t)})
		e.Size += n
	}
	return nil
}

// decodeV1SizeAndSum parses a file's size and hash in a version 1 manifest.
func (e *Entry) decodeV1SizeAndSum(size, sum string) (err error) {
	if e.Size, err = strconv.ParseInt(size, 10, 64); err != nil || e.Size < 0 || e.Size > maxContentBytes {
		return fmt.Errorf("invalid file size %q", size)
	}
	raw, err := hex.DecodeString(sum)
	if err != nil || len(raw) != len(e.sum) {
		return fmt.Errorf("invalid checksum %q", sum)
	}
	copy(e.sum[:], raw)
	if e.Size > 0 {
		e.spans = []codec.Span{{Size: e.Size}}
	}
	return nil
}
