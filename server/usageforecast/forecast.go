// Package usageforecast predicts a job's resource usage from samples. It fits one line per resource
// against training time T: compute C = C0 + a*T, data D = D0 + b*T (disk, host memory and device
// memory) and scheduling work R = R0 + g*T.
//
// Each fit uses recursive least squares with forgetting, detects phase changes and predicts with an
// interval. If the slope is not significant, the prediction is flat, because most resources of a
// training job do not grow. PredictExhaustion reports when a resource runs out.
// MaxBatchWithin sizes a scheduling pass to a time budget.
//
// The package is pure. Times are arguments, in seconds on the caller's clock.
package usageforecast

// Resource identifies the quantity that a Series measures.
type Resource int

// The resources. C, D and R refer to the models in the package comment.
const (
	CPU          Resource = iota // C: cores in use
	HostMemory                   // D: bytes
	DeviceMemory                 // D: bytes, summed over the job's devices
	Disk                         // D: bytes
	Scheduling                   // R: the scheduler's work for the job, in the caller's unit
	numResources
)

// resourceNames holds the names used on the command line and in sample files.
var resourceNames = [numResources]string{"cpu", "memory", "gpu_memory", "disk", "scheduling"}

// String returns the resource's name: cpu, memory, gpu_memory, disk or scheduling.
func (r Resource) String() string {
	if r < 0 || r >= numResources {
		return "unknown"
	}
	return resourceNames[r]
}

// ParseResource returns the resource with the given name, and whether the name is valid.
func ParseResource(word string) (Resource, bool) {
	for r, name := range resourceNames {
		if name == word {
			return Resource(r), true
		}
	}
	return 0, false
}

// AllResources returns all resources in declaration order.
func AllResources() []Resource {
	out := make([]Resource, numResources)
	for i := range out {
		out[i] = Resource(i)
	}
	return out
}

// JobSeries holds one Series per resource for a job. The zero value is ready to use.
type JobSeries struct{ series [numResources]Series }

// SeriesFor returns the series of r, which must be one of the Resource constants.
func (j *JobSeries) SeriesFor(r Resource) *Series { return &j.series[r] }

// Prediction is a predicted value with an interval. Lo and Hi are the 1% and 99% quantiles.
// No field is negative.
type Prediction struct {
	Mean, Lo, Hi float64
}

// quantile99 is the 99% quantile of the standard normal distribution.
const quantile99 = 2.326

func newPrediction(mean, sigma float64) Prediction {
	return Prediction{Mean: max(mean, 0), Lo: max(mean-quantile99*sigma, 0), Hi: max(mean+quantile99*sigma, 0)}
}
