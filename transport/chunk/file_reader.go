package chunk

import "io"

// FileReader returns a sequential reader for one file of the content. The reader verifies every
// chunk and is not safe for concurrent use. The content must stay open while the reader is in use.
func (c *Content) FileReader(file int) io.Reader {
	return &fileReader{content: c, remaining: c.manifest.chunksOf(file)}
}

type fileReader struct {
	content     *Content
	remaining   Range
	buf, unread []byte
	err         error
}

// fill reads the next chunk if the previous chunk has been consumed.
func (r *fileReader) fill() {
	switch {
	case len(r.unread) > 0 || r.err != nil:
	case r.remaining.From == r.remaining.To:
		r.err = io.EOF
	default:
		r.buf, r.err = r.content.ReadChunk(r.remaining.From, r.buf)
		r.unread = r.buf
		r.remaining.From++
	}
}

func (r *fileReader) Read(b []byte) (int, error) {
	if r.fill(); r.err != nil {
		return 0, r.err
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}
