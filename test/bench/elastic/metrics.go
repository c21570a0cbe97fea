package main

import (
	"math"

	"llmos/test/bench/stats"
)

// unfairThreshold is the finish-time fairness (rho) above which a job counts as treated unfairly.
const unfairThreshold = 1.05

// outcome is the result of one job under a policy.
type outcome struct {
	name     string
	app      *application
	submit   int // submission time in seconds
	jct      int // job completion time in seconds
	restarts int
	gpuS     int // allocated GPU-seconds, including restart delays; 0 if unknown
}

// summary holds the metrics of one policy on one workload.
type summary struct {
	mean, p50, p99 float64 // job completion time in seconds
	makespan       float64 // in seconds
	restarts       float64 // mean per job
	gpuHours       float64 // mean per job
	unfair         float64 // fraction of jobs with rho above unfairThreshold
	worst          float64 // largest rho
	rho99          float64 // p99 of rho
	outcomes       []outcome
}

func summarise(outcomes []outcome) summary {
	s := summary{outcomes: outcomes}
	jcts := make([]float64, len(outcomes))
	n := float64(len(outcomes))
	for i, o := range outcomes {
		jcts[i] = float64(o.jct)
		s.mean += jcts[i] / n
		s.makespan = max(s.makespan, float64(o.submit+o.jct))
		s.restarts += float64(o.restarts) / n
		s.gpuHours += float64(o.gpuS) / 3600 / n
	}
	s.p50, s.p99 = stats.InterpolatedQuantile(jcts, 0.50), stats.InterpolatedQuantile(jcts, 0.99)
	rhos := fairness(outcomes)
	for _, r := range rhos {
		if r > unfairThreshold {
			s.unfair += 1 / n
		}
		s.worst = max(s.worst, r)
	}
	s.rho99 = stats.InterpolatedQuantile(rhos, 0.99)
	return s
}

// fairness returns each job's finish-time fairness, rho (Themis, NSDI'20). Rho is the job's
// completion time divided by the time that the job would need alone on an equal share of the
// cluster. The share is 64/N GPUs, where N is the mean number of unfinished jobs during the job's
// lifetime under the same policy.
//
// The time alone is the result of timeOnShare, plus the wait for the first tick and one restart
// delay.
func fairness(outcomes []outcome) []float64 {
	rhos := make([]float64, len(outcomes))
	for i, o := range outcomes {
		from, to := o.submit, o.submit+o.jct
		together := 0
		for _, other := range outcomes {
			together += max(0, min(to, other.submit+other.jct)-max(from, other.submit))
		}
		n := max(1, float64(together)/float64(max(1, o.jct)))
		wait := (o.submit/tickS+1)*tickS - o.submit
		if o.submit%tickS == 0 {
			wait = 0
		}
		alone := o.app.timeOnShare(clusterGPUs/n) + float64(wait+rescaleS)
		rhos[i] = float64(o.jct) / alone
	}
	return rhos
}

// timeOnShare returns the seconds that a job needs alone with the best GPU count up to share. It
// assumes packed GPUs and the best batch size in every epoch. For a share below one GPU, it divides
// the one-GPU time by the share.
func (a *application) timeOnShare(share float64) float64 {
	if a.bestTimeS == nil {
		a.bestTimeS = make([]float64, clusterGPUs+1)
		best := math.Inf(1)
		for k := 1; k <= clusterGPUs; k++ {
			best = min(best, a.isolatedTime(k))
			a.bestTimeS[k] = best
		}
	}
	k := int(share)
	if k < 1 {
		return a.bestTimeS[1] / share
	}
	return a.bestTimeS[k]
}

// packedPlacement returns the placement of gpus on as few nodes as possible.
func packedPlacement(gpus int) []int {
	var place []int
	for ; gpus > 0; gpus -= nodeGPUs {
		place = append(place, min(nodeGPUs, gpus))
	}
	return place
}

// localBatchSamples is the number of local batch sizes that the search for the best batch size
// tries.
const localBatchSamples = 24

func (a *application) isolatedTime(gpus int) float64 {
	if a.name == "ncf" && gpus > 1 {
		return math.Inf(1) // ncf runs on only one GPU
	}
	place, total := packedPlacement(gpus), 0.0
	for e := range a.epochs {
		best := 0.0
		for acc := 0; gpus*a.minLocal*(acc+1) <= a.maxBatch; acc++ {
			most := min(a.maxLocal, a.maxBatch/(gpus*(acc+1)))
			for i := range localBatchSamples {
				s := split{local: a.minLocal + (most-a.minLocal)*i/(localBatchSamples-1), accumulate: acc}
				if b := s.batch(gpus); b < a.minBatch || gpus == 1 && b > a.minBatch && acc == 0 {
					continue
				}
				best = max(best, a.rate(place, s, e))
			}
		}
		total += (a.prog[e+1] - a.prog[e]) / best
	}
	return total
}
