package simulate

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// readPhillyTrace reads the Philly trace in the format of the Sia artifact. The columns are
// timestamp (local time, no zone), duration (seconds), num_gpus, gpu_time (GPU-seconds, unused) and
// cluster. The trace has no users, so the virtual cluster serves as both user and queue.
//
// A job that fits on one node is one task. A larger job is split into tasks of eight GPUs, the size
// of Philly's nodes, or of the largest smaller power of two that divides the job's GPU count.
func readPhillyTrace(t *csvReader) ([]TraceJob, error) {
	if err := t.requireColumns(FormatPhilly, "timestamp", "duration", "num_gpus", "cluster"); err != nil {
		return nil, err
	}
	var jobs []TraceJob
	for {
		more, err := t.nextRow()
		if err != nil || !more {
			return rebaseSubmitTimes(jobs), err
		}
		at, err := t.timeField("timestamp")
		if err != nil {
			return nil, err
		}
		duration, err := t.secondsFieldAsMillis("duration")
		if err != nil {
			return nil, err
		}
		width, err := t.intField("num_gpus", 0, maxGPUs)
		if err != nil {
			return nil, err
		}
		cluster, err := t.nameField("cluster")
		if err != nil {
			return nil, err
		}
		j := TraceJob{Name: fmt.Sprintf("philly-%d", t.rows), User: cluster, Queue: cluster, Submit: at.UnixMilli(), Duration: max(1, duration)}
		j.Tasks, j.GPUs = splitIntoTasks(int(width))
		j.GPUMilli = wholeGPUMilli(j.GPUs)
		jobs = append(jobs, j)
	}
}

// timeField parses a time without a zone. The year must come first, because day-first and
// month-first dates cannot be distinguished.
func (r *csvReader) timeField(column string) (time.Time, error) {
	for _, layout := range []string{time.DateTime, "2006-01-02T15:04:05", "2006/1/2 15:04:05", "2006-1-2 15:04"} {
		if at, err := time.Parse(layout, r.rawField(column)); err == nil {
			return at, nil
		}
	}
	return time.Time{}, r.fieldErrorf(column, "invalid timestamp %s", quoteTruncated(r.rawField(column))).Hint("use the format 2017-10-09 07:01:55")
}

// maxGPUsPerTask is the largest number of GPUs per node in the Philly and Pollux clusters.
const maxGPUsPerTask = 8

// splitIntoTasks divides width GPUs into equal tasks of at most maxGPUsPerTask GPUs.
func splitIntoTasks(width int) (tasks, gpus int) {
	if width <= maxGPUsPerTask {
		return 1, width
	}
	gpus = maxGPUsPerTask
	for width%gpus != 0 {
		gpus /= 2
	}
	return width / gpus, gpus
}

func wholeGPUMilli(gpus int) int {
	if gpus == 0 {
		return 0
	}
	return 1000
}

// rebaseSubmitTimes shifts all submit times so that the earliest is 0.
func rebaseSubmitTimes(jobs []TraceJob) []TraceJob {
	if len(jobs) == 0 {
		return jobs
	}
	first := jobs[0].Submit
	for _, j := range jobs {
		first = min(first, j.Submit)
	}
	for i := range jobs {
		jobs[i].Submit -= first
	}
	return jobs
}

// readOpenbTrace reads an openb pod list. The columns are name, cpu_milli, memory_mib, num_gpu,
// gpu_milli (per device; below 1000 only if num_gpu is 1), gpu_spec (allowed models, as "A|B"), and
// creation_time and deletion_time (seconds). A list without times cannot be replayed.
func readOpenbTrace(t *csvReader) ([]TraceJob, error) {
	if err := t.requireColumns(FormatOpenb, "name", "cpu_milli", "memory_mib", "num_gpu", "gpu_milli", "creation_time", "deletion_time"); err != nil {
		return nil, err
	}
	var jobs []TraceJob
	for {
		more, err := t.nextRow()
		if err != nil || !more {
			return jobs, err
		}
		j := TraceJob{Tasks: 1}
		if j.Name, err = t.nameField("name"); err != nil {
			return nil, err
		}
		if err := t.parseOpenbResources(&j); err != nil {
			return nil, err
		}
		if j.Submit, err = t.secondsFieldAsMillis("creation_time"); err != nil {
			return nil, err
		}
		deletedAt, err := t.secondsFieldAsMillis("deletion_time")
		if err != nil {
			return nil, err
		}
		if deletedAt < j.Submit {
			return nil, t.fieldErrorf("deletion_time", "the pod is deleted %d s before it is created", (j.Submit-deletedAt)/1000).
				Hint("deletion_time must not be earlier than creation_time")
		}
		j.Duration = max(1, deletedAt-j.Submit)
		if scheduled := t.rawField("scheduled_time"); scheduled != "" { // the run time starts at scheduled_time
			at, err := t.secondsFieldAsMillis("scheduled_time")
			if err != nil {
				return nil, err
			}
			if at >= j.Submit && at < deletedAt {
				j.Duration = deletedAt - at
			}
		}
		jobs = append(jobs, j)
	}
}

func (r *csvReader) parseOpenbResources(j *TraceJob) error {
	var err error
	if j.CPUMilli, err = r.intField("cpu_milli", 0, maxCPUMilli); err != nil {
		return err
	}
	memory, err := r.intField("memory_mib", 0, maxMemoryBytes>>20)
	if err != nil {
		return err
	}
	j.MemoryBytes = memory << 20
	gpus, err := r.intField("num_gpu", 0, maxGPUs)
	if err != nil {
		return err
	}
	milli, err := r.intField("gpu_milli", 0, 1000)
	if err != nil {
		return err
	}
	switch {
	case gpus == 0:
		milli = 0
	case milli == 0:
		return r.fieldErrorf("gpu_milli", "gpu_milli is 0, but the pod's GPU count is %d", gpus).Hint("use a number from 1 to 1000")
	case gpus > 1 && milli < 1000:
		return r.fieldErrorf("gpu_milli", "gpu_milli %d requests a fraction of a GPU, but the pod has %d GPUs", milli, gpus).Hint("only a pod with one GPU can request a fraction of a GPU")
	}
	j.GPUs, j.GPUMilli = int(gpus), int(milli)
	spec, err := r.nameField("gpu_spec")
	if err != nil {
		return err
	}
	j.Models = parseGPUModels(spec)
	return nil
}

// parseGPUModels parses "A|B" into sorted, distinct model names.
func parseGPUModels(spec string) []string {
	var out []string
	for m := range strings.SplitSeq(spec, "|") {
		if m = strings.TrimSpace(m); m != "" {
			out = append(out, m)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// readPolluxTrace reads a Pollux workload. The columns are name, time (seconds), application,
// num_replicas and batch_size. The original files have no run times, which Pollux derives from
// profiles. The user must therefore add a duration column, in seconds on num_replicas GPUs.
func readPolluxTrace(t *csvReader) ([]TraceJob, error) {
	if err := t.requireColumns(FormatPollux, "name", "time", "application", "num_replicas"); err != nil {
		return nil, err
	}
	if !t.hasColumns("duration") {
		return nil, invalidAtf(t.fileName, 1, "duration", "the duration column is missing; Pollux workloads do not include run times").
			Hint("add a duration column with each job's run time in seconds on num_replicas GPUs; to print the run times from the profiles, run: make bench-elastic")
	}
	var jobs []TraceJob
	for {
		more, err := t.nextRow()
		if err != nil || !more {
			return jobs, err
		}
		j := TraceJob{}
		if j.Name, err = t.nameField("name"); err != nil {
			return nil, err
		}
		if j.User, err = t.nameField("application"); err != nil {
			return nil, err
		}
		if j.Submit, err = t.secondsFieldAsMillis("time"); err != nil {
			return nil, err
		}
		if j.Duration, err = t.secondsFieldAsMillis("duration"); err != nil {
			return nil, err
		}
		j.Duration = max(1, j.Duration)
		width, err := t.intField("num_replicas", 1, maxGPUs)
		if err != nil {
			return nil, err
		}
		j.Tasks, j.GPUs = int(width), 1
		j.GPUMilli = 1000
		jobs = append(jobs, j)
	}
}
