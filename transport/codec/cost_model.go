package codec

// LinkStats describes the path from a sender to a receiver, as input to the cost model.
type LinkStats struct {
	// Goodput is the connection's recent delivery rate in bytes per second, not the NIC's nominal
	// speed. Zero means unknown.
	Goodput float64
	// IdleCores is the number of cores available to this transfer at each end, taken from the end
	// that has fewer. Values below 1 count as 1.
	IdleCores int
	// SharedCores is true if the sender and the receiver run on the same cores.
	SharedCores bool
	// Encrypted is true if the traffic is encrypted and authenticated. Encryption costs more CPU
	// than sending, so compression can also save CPU on such a link.
	Encrypted bool
	// CheapPlain is true if a Plain chunk skips a pass over the data at each end, which encoded
	// chunks need for their integrity check.
	CheapPlain bool
}

// CompressionRatios holds the encoded size divided by the original size, indexed by Codec. A ratio
// of 1 means no gain.
type CompressionRatios [numCodecs]float64

// Prediction is the cost model's estimate for one codec on one link.
type Prediction struct {
	// Ratio is the compression ratio. Rate is the throughput in decoded bytes per second.
	Ratio, Rate float64
	// CPUSecondsPerByte is the CPU time per decoded byte, summed over both ends.
	CPUSecondsPerByte float64
	// Bottleneck names the limit on Rate: "link", "sender", "receiver" or "cores".
	Bottleneck string
}

// Predictions holds a Prediction for every codec, indexed by Codec.
type Predictions [numCodecs]Prediction

const (
	// unencryptedWireRate and encryptedWireRate are the bytes transferred per second of CPU time, summed
	// over both ends, without and with encryption.
	unencryptedWireRate = 3.1e9
	encryptedWireRate   = 0.71e9

	// cheapPlainCost is the relative cost of transferring a byte with LinkStats.CheapPlain.
	cheapPlainCost = 0.7

	// maxUsefulRatio is the compression ratio above which a codec is never selected.
	maxUsefulRatio = 0.95
	// minGainForExtraWork is the speedup required to prefer a codec that uses more CPU, because
	// spare cores are available for training.
	minGainForExtraWork = 1.02
)

func (l *LinkStats) wireRate() float64 {
	if l.Encrypted {
		return encryptedWireRate
	}
	return unencryptedWireRate
}

// PredictThroughput estimates the throughput of every codec on link l for data of type t. Each
// estimate is the lowest of three limits: the link, which carries the encoded bytes; the sender's
// cores, which encode and send; and the receiver's cores, which receive and decode.
func PredictThroughput(l LinkStats, r *Rates, t DType, sizes CompressionRatios) Predictions {
	var out Predictions
	wire := l.wireRate()
	cores := float64(max(l.IdleCores, 1))
	for c := range out {
		p := Prediction{Ratio: sizes[c]}
		encode, decode := 0.0, 0.0 // CPU seconds per decoded byte
		if s := r.Speed(Codec(c), t); Codec(c) != Plain && s.Encode > 0 && s.Decode > 0 {
			encode, decode = 1/s.Encode, 1/s.Decode
		}
		transfer := p.Ratio / wire
		if Codec(c) == Plain && l.CheapPlain {
			transfer *= cheapPlainCost
		}
		p.CPUSecondsPerByte = encode + transfer + decode
		if l.SharedCores {
			p.Rate, p.Bottleneck = cores/p.CPUSecondsPerByte, "cores"
		} else {
			p.Rate, p.Bottleneck = cores/(encode+transfer/2), "sender"
			if receiver := cores / (transfer/2 + decode); receiver < p.Rate {
				p.Rate, p.Bottleneck = receiver, "receiver"
			}
		}
		if l.Goodput > 0 && l.Goodput/p.Ratio < p.Rate {
			p.Rate, p.Bottleneck = l.Goodput/p.Ratio, "link"
		}
		out[c] = p
	}
	return out
}

// A delta of at most smallDeltaRatio is selected regardless of its predicted speed. Such a delta leaves
// the link to other traffic, and speeds that are measured on a busy node include waits for a core.
const smallDeltaRatio = 0.125

func (p *Predictions) hasSmallDelta() bool { return p[Delta].Ratio <= smallDeltaRatio }

// Best returns a small delta, or else the codec with the lowest CPU cost among the codecs that are
// within 2% of the fastest.
func (p *Predictions) Best() Codec {
	if p.hasSmallDelta() {
		return Delta
	}
	fastest := p[Plain].Rate
	for _, q := range p {
		if q.Ratio <= maxUsefulRatio {
			fastest = max(fastest, q.Rate)
		}
	}
	best := -1
	for c, q := range p {
		if (q.Ratio <= maxUsefulRatio || Codec(c) == Plain) && q.Rate*minGainForExtraWork >= fastest && (best < 0 || q.CPUSecondsPerByte < p[best].CPUSecondsPerByte) {
			best = c
		}
	}
	return Codec(best)
}
