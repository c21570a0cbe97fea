package clienttransfer

import (
	"time"

	"llmos/transport/codec"
)

// unmeasuredBytes is how much untyped data a worker compresses with zstd before it measures the codecs.
const unmeasuredBytes = 2 << 20

// lazySelector is a codec.Selector that skips the measurement of the codecs for a small transfer, such
// as an edit of a project. The measurement takes longer than such a transfer. The zero value is ready.
type lazySelector struct {
	selector *codec.Selector
	bytes    int
}

func (s *lazySelector) Select(link codec.LinkStats, dtype codec.DType, base, raw []byte) (codec.Codec, error) {
	if s.selector == nil {
		s.bytes += len(raw)
		if dtype == codec.Bytes && s.bytes <= unmeasuredBytes {
			return codec.Zstd, nil
		}
		s.selector = codec.NewSelector(localCodecRates())
	}
	return s.selector.Select(link, dtype, base, raw)
}

func (s *lazySelector) ObserveEncode(c codec.Codec, dtype codec.DType, rawBytes, encodedBytes int, elapsed time.Duration) {
	if s.selector != nil {
		s.selector.ObserveEncode(c, dtype, rawBytes, encodedBytes, elapsed)
	}
}
