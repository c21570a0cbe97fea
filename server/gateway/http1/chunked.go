package http1

// Limits for the framing of a chunked body.
const (
	maxChunkSizeLineBytes = 256      // chunk size plus extensions
	maxChunkSizeDigits    = 15       // keeps a size below 2^63
	maxTrailerBytes       = 16 << 10 // total size of all trailers
)

// ChunkDecoder decodes a chunked body incrementally. The zero value is ready to decode a new body.
type ChunkDecoder struct {
	state     chunkState
	remaining int64 // content bytes left in the current chunk
	digits    int   // digits of the chunk size read so far
	length    int   // bytes read of the current size line or of the trailers
	lineEmpty bool  // the current trailer line is empty so far
}

type chunkState uint8

const (
	stateSize      chunkState = iota
	stateSizeSpace            // after whitespace that follows the size, expecting an extension
	stateExtension
	stateSizeLF // after CR, expecting LF
	stateData
	stateDataCR
	stateDataLF
	stateTrailer
	stateTrailerLF // after CR, expecting LF
	stateDone
)

// Decode decodes b in place and moves the content to the start of b. It returns the length of the
// content, the number of bytes consumed, and whether the body is complete. If done is true,
// b[read:] belongs to the next message.
func (c *ChunkDecoder) Decode(b []byte) (content, read int, done bool, err error) {
	for read < len(b) && c.state != stateDone {
		if c.state == stateData {
			n := int(min(c.remaining, int64(len(b)-read)))
			copy(b[content:], b[read:read+n])
			content, read = content+n, read+n
			if c.remaining -= int64(n); c.remaining == 0 {
				c.state = stateDataCR
			}
			continue
		}
		if err := c.consumeFramingByte(b[read]); err != nil {
			return content, read, false, err
		}
		read++
	}
	return content, read, c.state == stateDone, nil
}

// consumeFramingByte processes one byte that is not chunk content.
func (c *ChunkDecoder) consumeFramingByte(b byte) error {
	switch c.state {
	case stateSize, stateSizeSpace, stateExtension, stateSizeLF:
		return c.consumeSizeLineByte(b)
	case stateDataCR:
		if b != '\r' {
			return protocolErrorf(400, "invalid chunked encoding: a chunk is longer than its declared size")
		}
		c.state = stateDataLF
	case stateDataLF:
		if b != '\n' {
			return protocolErrorf(400, "invalid chunked encoding: a chunk does not end with CRLF")
		}
		*c = ChunkDecoder{}
	default:
		return c.consumeTrailerByte(b)
	}
	return nil
}

func (c *ChunkDecoder) consumeSizeLineByte(b byte) error {
	if c.length++; c.length > maxChunkSizeLineBytes {
		return protocolErrorf(400, "invalid chunked encoding: the chunk size line is too long")
	}
	switch {
	case c.state == stateSizeLF:
		if b != '\n' {
			return protocolErrorf(400, "invalid chunked encoding: the chunk size line does not end with CRLF")
		}
		if c.length, c.lineEmpty = 0, true; c.remaining > 0 {
			c.state = stateData
		} else {
			c.state = stateTrailer
		}
	case b == '\r' && c.digits > 0 && c.state != stateSizeSpace:
		c.state = stateSizeLF
	case c.state == stateExtension:
		if b < ' ' && b != '\t' || b == 0x7f {
			return protocolErrorf(400, "invalid chunked encoding: a chunk extension contains a control character")
		}
	case b == ';' && c.digits > 0:
		c.state = stateExtension
	case (b == ' ' || b == '\t') && c.digits > 0:
		c.state = stateSizeSpace
	default:
		d := hexDigitValue(b)
		if d < 0 || c.state == stateSizeSpace || c.digits == maxChunkSizeDigits {
			return protocolErrorf(400, "invalid chunked encoding: the chunk size is not a valid hexadecimal number")
		}
		c.digits++
		c.remaining = c.remaining<<4 | int64(d)
	}
	return nil
}

// consumeTrailerByte processes one byte of the trailer section. Trailers are discarded.
func (c *ChunkDecoder) consumeTrailerByte(b byte) error {
	if c.length++; c.length > maxTrailerBytes {
		return protocolErrorf(431, "the HTTP trailers are larger than the limit of %d bytes", maxTrailerBytes)
	}
	switch {
	case c.state == stateTrailerLF:
		if b != '\n' {
			return protocolErrorf(400, "an HTTP trailer does not end with CRLF")
		}
		if c.state = stateTrailer; c.lineEmpty {
			c.state = stateDone
		}
		c.lineEmpty = true
	case b == '\r':
		c.state = stateTrailerLF
	case b < ' ' && b != '\t':
		return protocolErrorf(400, "an HTTP trailer contains a control character")
	default:
		c.lineEmpty = false
	}
	return nil
}

func hexDigitValue(b byte) int {
	switch {
	case '0' <= b && b <= '9':
		return int(b - '0')
	case 'a' <= b && b <= 'f':
		return int(b-'a') + 10
	case 'A' <= b && b <= 'F':
		return int(b-'A') + 10
	}
	return -1
}
