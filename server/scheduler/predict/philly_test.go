package predict_test

import (
	"container/heap"
	"encoding/csv"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"llmos/server/scheduler/predict"
)

// runningJob is a running job in a heap that is ordered by end time.
type runningJob struct {
	at    int64
	key   predict.JobKey
	runMS int64
}

type runningJobHeap []runningJob

func (r runningJobHeap) Len() int           { return len(r) }
func (r runningJobHeap) Less(i, j int) bool { return r[i].at < r[j].at }
func (r runningJobHeap) Swap(i, j int)      { r[i], r[j] = r[j], r[i] }
func (r *runningJobHeap) Push(x any)        { *r = append(*r, x.(runningJob)) }
func (r *runningJobHeap) Pop() any {
	last := (*r)[len(*r)-1]
	*r = (*r)[:len(*r)-1]
	return last
}

// BenchmarkPhilly predicts the run time of each of the 82,247 jobs in the Philly trace from the
// jobs that ended before it started. Set PHILLY to the path of the CSV file. Jobs start when they
// are submitted, and the virtual cluster serves as the user because the trace has no users or job
// names.
//
// The benchmark reports the fraction of run times at or below Q50 and Q90, ideally 0.5 and 0.9. It
// also reports the pinball loss of both, relative to a single quantile over all finished jobs.
func BenchmarkPhilly(b *testing.B) {
	file := os.Getenv("PHILLY")
	if file == "" {
		b.Skip("set PHILLY to the path of the trace, which is not part of the repository")
	}
	jobs := readPhillyTrace(b, file)
	for b.Loop() {
		var h predict.RuntimeHistory
		var now runningJobHeap
		var all []int64 // run times of ended jobs, ascending
		var n, below50, below90, ours, plain float64
		for _, j := range jobs {
			start := j.at - j.runMS
			for len(now) > 0 && now[0].at <= start {
				d := heap.Pop(&now).(runningJob)
				h.Observe(d.key, d.runMS)
				i, _ := slices.BinarySearch(all, d.runMS)
				all = slices.Insert(all, i, d.runMS)
			}
			heap.Push(&now, j)
			if len(all) < 100 {
				continue
			}
			p := h.PredictRuntime(j.key, 0, 0)
			n++
			if j.runMS <= p.Q50 {
				below50++
			}
			if j.runMS <= p.Q90 {
				below90++
			}
			ours += pinballLoss(j.runMS, p.Q50, 0.5) + pinballLoss(j.runMS, p.Q90, 0.9)
			plain += pinballLoss(j.runMS, all[len(all)/2], 0.5) + pinballLoss(j.runMS, all[len(all)*9/10], 0.9)
		}
		b.ReportMetric(below50/n, "at-or-below-q50")
		b.ReportMetric(below90/n, "at-or-below-q90")
		b.ReportMetric(ours/plain, "loss-against-one-quantile")
	}
}

// pinballLoss returns the loss that the quantile q minimizes (Koenker and Bassett 1978).
func pinballLoss(actual, predicted int64, q float64) float64 {
	d := float64(actual - predicted)
	return max(q*d, (q-1)*d)
}

func readPhillyTrace(tb testing.TB, file string) []runningJob {
	f, err := os.Open(file)
	if err != nil {
		tb.Fatal(err)
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil {
		tb.Fatal(err)
	}
	var jobs []runningJob
	for _, row := range rows[1:] {
		at, err1 := time.Parse(time.DateTime, row[0])
		seconds, err2 := strconv.ParseFloat(row[1], 64)
		gpus, err3 := strconv.Atoi(row[2])
		if err1 != nil || err2 != nil || err3 != nil {
			tb.Fatalf("%s has the malformed row %q, want a time, a duration and a GPU count", file, row)
		}
		ran := int64(seconds * 1000)
		jobs = append(jobs, runningJob{at.UnixMilli() + ran, predict.NewJobKey(row[4], "", gpus), ran})
	}
	slices.SortStableFunc(jobs, func(a, b runningJob) int { return int((a.at - a.runMS) - (b.at - b.runMS)) })
	return jobs
}
