package simulate

import (
	"cmp"
	"maps"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// taskShape is a GPU request that occurs in the trace. weight is the request's share of the tasks
// in the mix.
type taskShape struct {
	gpus   int
	milli  int32
	models []string
	weight float64
}

// The typical mix consists of the most frequent shapes. It ends once it covers mixCoverage of the
// GPU tasks or has maxMixShapes shapes.
const (
	mixCoverage             = 0.95
	maxMixShapes            = 64
	maxFragmentationSamples = 500 // per simulation

	milliPerDevice = 1000 // shares are in thousandths of a device
)

// typicalTaskMix returns the most frequent task shapes in the trace, in the way that FGD (ATC 2023)
// selects its typical pods.
func typicalTaskMix(jobs []*simulatedJob) []taskShape {
	counts, shapes := map[string]int{}, map[string]taskShape{}
	total := 0
	for _, j := range jobs {
		if j.trace.GPUs == 0 {
			continue
		}
		key := j.shapeKey()
		shapes[key] = taskShape{gpus: j.trace.GPUs, milli: int32(j.trace.GPUMilli), models: j.trace.Models}
		counts[key] += j.trace.Tasks
		total += j.trace.Tasks
	}
	keys := slices.SortedFunc(maps.Keys(counts), func(a, b string) int {
		return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b))
	})
	var mix []taskShape
	sum := 0
	for _, k := range keys {
		if len(mix) == maxMixShapes || float64(sum) >= mixCoverage*float64(total) {
			break
		}
		s := shapes[k]
		s.weight = float64(counts[k])
		sum += counts[k]
		mix = append(mix, s)
	}
	for i := range mix {
		mix[i].weight /= float64(sum)
	}
	return mix
}

// sampleFragmentation measures how much idle GPU capacity the typical mix could not use. This is
// FGD's fragmentation measure, applied to devices only. Samples are spaced evenly, with at most
// maxFragmentationSamples over the period in which jobs are submitted.
func (s *simulation) sampleFragmentation() {
	m := s.stats
	if s.now < m.nextSampleAt || len(m.mix) == 0 {
		return
	}
	m.nextSampleAt = s.now + m.sampleInterval
	st := s.machine.State()
	for account := range st.Accounts() {
		m.sampleNodeFragmentation(account)
	}
}

func (sr *statsRecorder) sampleNodeFragmentation(a *pb.NodeAccount) {
	idle := 0.0
	for _, d := range a.Devices {
		idle += float64(milliPerDevice-d.ShareAllocated) / milliPerDevice
	}
	if idle == 0 {
		return
	}
	sr.idleSum += idle
	for _, s := range sr.mix {
		usable, fits := 0.0, 0
		for _, d := range a.Devices {
			free := milliPerDevice - d.ShareAllocated
			if free >= s.milli && (len(s.models) == 0 || slices.Contains(s.models, d.Model)) {
				fits++
				usable += float64(free) / milliPerDevice
			}
		}
		if fits < s.gpus {
			usable = 0
		}
		sr.fragmentedSum += s.weight * (idle - usable)
	}
}

// fragmentationSampleInterval returns the interval that spreads the samples over the period in
// which jobs are submitted.
func fragmentationSampleInterval(jobs []*simulatedJob) time.Duration {
	if len(jobs) == 0 {
		return 0
	}
	return (jobs[len(jobs)-1].submit - jobs[0].submit) / maxFragmentationSamples
}
