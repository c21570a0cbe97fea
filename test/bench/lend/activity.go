package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Each task logs its activity to a separate file. The benchmark therefore measures the behavior of
// the processes, independently of the state that llmos records.

// activityDirEnv is the environment variable that holds the directory of the activity logs.
const activityDirEnv = "LEND_TALES"

// event is one line of an activity log. Every event shows that the task was alive at that time.
type event struct {
	AtMS   int64 `json:"at"`               // Unix time in milliseconds
	Step   int   `json:"step,omitempty"`   // step that a rank completed or resumed from
	Resume bool  `json:"resume,omitempty"` // set in the first event of a rank
	Ready  bool  `json:"ready,omitempty"`  // set when a replica starts serving
	Busy   int   `json:"busy,omitempty"`   // requests in flight on a replica
}

// activityWriter writes the activity log of this process.
type activityWriter struct{ file *os.File }

func newActivityWriter() (*activityWriter, error) {
	path := filepath.Join(os.Getenv(activityDirEnv), os.Getenv("LLMOS_TASK_ID")+"."+os.Getenv("LLMOS_DEVICES"))
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	return &activityWriter{f}, nil
}

func (w *activityWriter) write(s event) {
	s.AtMS = time.Now().UnixMilli()
	line, err := json.Marshal(s)
	if err == nil {
		_, err = w.file.Write(append(line, '\n'))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "lend: tell what this task does:", err)
	}
}

// activityLog is the parsed activity log of one task.
type activityLog struct {
	task, job, device string
	epoch             uint64
	rank              int
	isTraining        bool
	events            []event
}

// readActivityLogs reads all nonempty activity logs in dir, sorted by the time of the first event.
func readActivityLogs(dir string) ([]activityLog, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var tales []activityLog
	for _, f := range files {
		t, err := readActivityLog(dir, f)
		if err != nil {
			return nil, err
		}
		if len(t.events) > 0 {
			tales = append(tales, t)
		}
	}
	slices.SortFunc(tales, func(a, b activityLog) int {
		return cmp.Or(cmp.Compare(a.events[0].AtMS, b.events[0].AtMS), strings.Compare(a.task, b.task))
	})
	return tales, nil
}

func readActivityLog(dir string, f fs.DirEntry) (activityLog, error) {
	var t activityLog
	// The file name is <job>.e<epoch>.r<rank>.<device>.
	parts := strings.SplitN(f.Name(), ".", 4)
	if len(parts) != 4 {
		return t, fmt.Errorf("the tale %s has no task's name", f.Name())
	}
	t.task, t.job, t.device = strings.Join(parts[:3], "."), parts[0], parts[3]
	if _, err := fmt.Sscanf(parts[1]+" "+parts[2], "e%d r%d", &t.epoch, &t.rank); err != nil {
		return t, fmt.Errorf("the tale %s has no task's name: %w", f.Name(), err)
	}
	file, err := os.Open(filepath.Join(dir, f.Name()))
	if err != nil {
		return t, err
	}
	defer file.Close()
	for lines := bufio.NewScanner(file); lines.Scan(); {
		var s event
		if json.Unmarshal(lines.Bytes(), &s) != nil {
			continue // the line was truncated when the task was killed
		}
		t.events = append(t.events, s)
		t.isTraining = t.isTraining || s.Resume
	}
	return t, nil
}

// span returns the times of the first and last events, between which the task used its device.
func (l activityLog) span() (from, to int64) { return l.events[0].AtMS, l.events[len(l.events)-1].AtMS }

// results is the JSON output of the benchmark. The field tags include the units.
type results struct {
	Devices      int           `json:"devices"`
	Seconds      float64       `json:"seconds"`
	WorkingPct   float64       `json:"devices_working_pct"`  // device time used by a rank or a replica
	TrainingPct  float64       `json:"devices_training_pct"` // the training job's share of the used time
	Attempts     int           `json:"training_attempts"`    // each attempt after the first is a resize
	Steps        int           `json:"training_steps"`
	Lost         int           `json:"steps_lost"`
	LostWorst    int           `json:"steps_lost_worst"` // most steps lost in one resize
	SaveEvery    int           `json:"steps_between_checkpoints"`
	Surges       []surgeResult `json:"surges"`
	BoundSeconds float64       `json:"back_bound_s"`
	BackWorst    float64       `json:"back_worst_s"` // longest time from the submission of a replica to its start
	Requests     int           `json:"requests"`
	Failed       int           `json:"requests_failed"`
}

// surgeResult describes how the service scaled during one load surge.
type surgeResult struct {
	AtSeconds     float64 `json:"at_s"`
	Replicas      int     `json:"replicas"`       // peak number of ready replicas
	EnoughAfter   float64 `json:"enough_after_s"` // time from the start of the surge until that peak
	LongestAnswer float64 `json:"longest_answer_s"`
}

// analyzeLogs computes device utilization between the Unix millisecond times from and to, and the
// progress of the training job.
func analyzeLogs(tales []activityLog, devices int, from, to int64) (results, error) {
	f := results{Devices: devices, Seconds: float64(to-from) / 1000}
	within := func(t activityLog) int64 {
		a, b := t.span()
		return max(0, min(b, to)-max(a, from))
	}
	var working, training int64
	var first []activityLog // logs of rank 0, sorted by epoch below
	for _, t := range tales {
		working += within(t)
		if t.isTraining {
			training += within(t)
			if t.rank == 0 {
				first = append(first, t)
			}
		}
	}
	if working == 0 || len(first) == 0 {
		return f, errors.New("nothing was trained, or nothing at all was done")
	}
	f.WorkingPct = 100 * float64(working) / float64(to-from) / float64(devices)
	f.TrainingPct = 100 * float64(training) / float64(working)
	slices.SortFunc(first, func(a, b activityLog) int { return cmp.Compare(a.epoch, b.epoch) })
	f.Attempts = len(first)
	reached := 0
	for _, t := range first {
		lost := max(0, reached-t.events[0].Step)
		f.Lost, f.LostWorst = f.Lost+lost, max(f.LostWorst, lost)
		reached = max(t.events[len(t.events)-1].Step, t.events[0].Step)
	}
	f.Steps = reached
	return f, nil
}
