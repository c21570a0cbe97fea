package elastic

// placeholderBatchSize is the nominal total batch of a job that does not report a batch size. The
// value is divisible by every GPU count up to 16.
const placeholderBatchSize = 720_720

// FixedBatchLimits returns the limits of a job that changes only its GPU count, between lower and
// upper. A step of such a job is the same amount of work at every size. An upper value of 0 means
// no limit.
func FixedBatchLimits(lower, upper int) JobLimits {
	return JobLimits{MinGPUs: max(1, lower), MaxGPUs: upper}
}

// FixedBatchObservation returns the observation for a job with FixedBatchLimits that took stepS
// seconds per step on the given numbers of nodes and GPUs.
func FixedBatchObservation(nodes, gpus int, stepS float64) Observation {
	return Observation{Nodes: nodes, GPUs: gpus, Local: placeholderBatchSize / max(1, gpus), StepS: stepS, SyncS: -1}
}
