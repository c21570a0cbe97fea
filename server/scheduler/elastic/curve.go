package elastic

// SpeedCurve is a job's predicted speed at each allowed size, for a given number of GPUs per node.
type SpeedCurve struct {
	Sizes      []CurvePoint // sorted by GPU count
	Unmeasured bool         // the job has no measurements, so the speeds are meaningless
}

// CurvePoint is an allowed size of a job, with the predicted speed.
type CurvePoint struct {
	GPUs  int
	Nodes int
	Speed float64 // steps per second, normalized to the initial batch size
}

// candidateGPUCounts returns the allowed GPU counts: any count that fits on one node, and multiples
// of whole nodes. Multi-node jobs therefore never share a node, and small jobs never span nodes.
func candidateGPUCounts(gpusPerNode, nodes int, lim JobLimits) []int {
	var out []int
	upper := gpusPerNode * nodes
	if lim.MaxGPUs > 0 {
		upper = min(upper, lim.MaxGPUs)
	}
	for k := 1; k <= upper; k++ {
		if k >= lim.MinGPUs && (k <= gpusPerNode || k%gpusPerNode == 0) {
			out = append(out, k)
		}
	}
	return out
}

// NewSpeedCurve predicts the speed of a job with profile p at every allowed size.
func NewSpeedCurve(p *ThroughputProfile, lim JobLimits, gpusPerNode, nodes int) *SpeedCurve {
	c := &SpeedCurve{Unmeasured: len(p.Observations) == 0}
	for _, k := range candidateGPUCounts(gpusPerNode, nodes, lim) {
		n := (k + gpusPerNode - 1) / gpusPerNode
		_, stepS := p.PredictTimes(n, k, placeholderBatchSize/k)
		if speed := 1 / max(stepS, epsilon); speed > 0 {
			c.Sizes = append(c.Sizes, CurvePoint{GPUs: k, Nodes: n, Speed: speed})
		}
	}
	return c
}

// pointForGPUs returns the point with the given GPU count, or nil.
func (c *SpeedCurve) pointForGPUs(gpus int) *CurvePoint {
	for i := range c.Sizes {
		if c.Sizes[i].GPUs == gpus {
			return &c.Sizes[i]
		}
	}
	return nil
}
