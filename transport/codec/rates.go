package codec

import "time"

// Speed is the throughput of a codec on one core, in decoded bytes per second.
type Speed struct {
	Encode, Decode float64
}

// Rates holds the Speed of every codec for every DType. Each Selector starts from typicalSpeeds and
// refines its own copy.
type Rates struct {
	speeds [numCodecs][numDTypes]Speed
}

// ewmaWeight is the weight of the newest observation in a moving average.
const ewmaWeight = 0.1

// typicalSpeeds is the throughput of each codec on one server core, in GB/s, indexed by Codec and
// DType. Measuring the codecs instead would take as long as a short transfer.
var typicalSpeeds = [numCodecs][numDTypes]Speed{
	Zstd:  {{0.6, 2}, {6, 30}, {6, 30}, {6, 30}, {6, 30}, {6, 30}},
	Huff:  {{0.5, 1}, {1, 2}, {1.1, 2}, {1.7, 3.3}, {0.6, 1}, {0.6, 1}},
	Pack:  {{1.4, 2.4}, {6, 7}, {5, 6}, {6, 8}, {3, 4}, {3, 4}},
	Delta: {{1.7, 4}, {1.5, 2.3}, {1.5, 2.3}, {1.7, 3}, {2, 2.7}, {2, 2.7}},
}

func typicalRates() (r Rates) {
	for c, speeds := range typicalSpeeds {
		for t, s := range speeds {
			r.speeds[c][t] = Speed{Encode: s.Encode * 1e9, Decode: s.Decode * 1e9}
		}
	}
	return r
}

func encodeWithOptionalBase(e *Encoder, dst []byte, c Codec, t DType, base, src []byte) ([]byte, Codec, error) {
	if c != Delta {
		return e.Encode(dst, c, t, src)
	}
	out, ok, err := e.EncodeDelta(dst, t, base, src)
	if err != nil || ok {
		return out, Delta, err
	}
	return e.Encode(dst, Plain, t, src)
}

// Speed returns the estimated speed of codec c for type t, or zero if unknown.
func (r *Rates) Speed(c Codec, t DType) Speed {
	if c >= numCodecs || t >= numDTypes {
		return Speed{}
	}
	return r.speeds[c][t]
}

// ObserveEncode updates the encoding speed with the time that one core took for a chunk.
func (r *Rates) ObserveEncode(c Codec, t DType, bytes int, took time.Duration) {
	if c >= numCodecs || t >= numDTypes || bytes <= 0 || took <= 0 {
		return
	}
	observed := float64(bytes) / max(took, time.Microsecond).Seconds()
	rate := &r.speeds[c][t].Encode
	*rate += ewmaWeight * (observed - *rate)
}
