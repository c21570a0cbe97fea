package gateway

import (
	"bytes"
	"errors"
	"io"
	"strings"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// decompressBody decodes ex.body according to the request's Content-Encoding. Engines do not accept
// compressed bodies. limit is the maximum decompressed size in bytes.
func (ex *exchange) decompressBody(limit int64) error {
	coding := ""
	for _, f := range ex.c.req.Fields {
		if f.Kind == http1.FieldContentEncoding {
			if coding != "" {
				coding += ", "
			}
			coding += string(f.Value)
		}
	}
	if coding == "" {
		return nil
	}
	compressedBytes := ex.reservedBytes
	body, err := decompress(coding, ex.body, limit, func(n int64) error { return ex.reserveBodyMemory(compressedBytes + n) })
	var apiErr *openai.Error
	switch {
	case err == nil:
		ex.body, ex.decompressed = body, true
		return nil
	case errors.As(err, &apiErr):
		return apiErr
	case errors.Is(err, errDecompressedTooLarge):
		return bodyTooLargeError(limit)
	case errors.Is(err, errUnsupportedEncoding):
		return &openai.Error{Status: 415, Type: openai.TypeInvalidRequest, Message: "unsupported Content-Encoding " + coding + "; send the body uncompressed, or use one of " + supportedEncodings}
	}
	return &openai.Error{Status: 400, Type: openai.TypeInvalidRequest, Message: "cannot decompress the request body with Content-Encoding " + coding + ": " + err.Error()}
}

const (
	// supportedEncodings lists the supported content encodings, for use in error messages.
	supportedEncodings = "gzip, deflate, zstd"

	maxZstdWindow         = 8 << 20 // limit for zstd in HTTP, from RFC 9659
	initialDecompressSize = 16 << 10
)

var (
	// errUnsupportedEncoding is returned for an encoding that is not in supportedEncodings.
	errUnsupportedEncoding = errors.New("unsupported content encoding")
	// errDecompressedTooLarge is returned when the decompressed body exceeds the size limit.
	errDecompressedTooLarge = errors.New("the decompressed body exceeds the size limit")
)

// decompress decodes body with the given content encoding. The limit is enforced during decoding,
// so that a small body cannot expand into a huge one. decompress calls reserve with the new buffer
// size before each allocation, and fails if reserve fails. An uncompressed body is returned without
// copying.
func decompress(coding string, body []byte, limit int64, reserve func(bytes int64) error) ([]byte, error) {
	r, err := newDecompressor(strings.ToLower(strings.TrimSpace(coding)), body)
	if err != nil || r == nil {
		return body, err
	}
	defer r.Close()
	var out []byte
	for {
		if len(out) == cap(out) {
			size := int64(max(2*cap(out), initialDecompressSize))
			if size > limit {
				size = max(limit+1, int64(cap(out))+1) // one extra byte detects an oversized body
			}
			if err := reserve(size); err != nil {
				return nil, err
			}
			out = append(make([]byte, 0, size), out...)
		}
		n, err := r.Read(out[len(out):cap(out)])
		out = out[:len(out)+n]
		switch {
		case int64(len(out)) > limit:
			return nil, errDecompressedTooLarge
		case errors.Is(err, io.EOF):
			return out, nil
		case err != nil:
			return nil, err
		}
	}
}

// newDecompressor returns a reader that decodes body, or nil if the body is not compressed.
func newDecompressor(coding string, body []byte) (io.ReadCloser, error) {
	from := bytes.NewReader(body)
	switch coding {
	case "", "identity":
		return nil, nil
	case "gzip", "x-gzip":
		return gzip.NewReader(from)
	case "deflate":
		if len(body) > 1 && body[0]&0x0f == 8 && (int(body[0])<<8|int(body[1]))%31 == 0 {
			return zlib.NewReader(from)
		}
		return flate.NewReader(from), nil // some clients omit the zlib wrapper
	case "zstd":
		d, err := zstd.NewReader(from, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(maxZstdWindow))
		if err != nil {
			return nil, err
		}
		return d.IOReadCloser(), nil
	}
	return nil, errUnsupportedEncoding
}
