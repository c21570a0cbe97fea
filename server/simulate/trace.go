package simulate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file reads workload traces: the public openb, Philly and Pollux traces, and the output of
// llmos history export. The format is detected from the file's header.
//
// The readers take streams and enforce size limits. An error names the file, line and column. The
// benchmarks use the same readers.

// TraceFormat identifies the format of a trace file.
type TraceFormat int

// The supported formats. Each reader's comment and the README.md next to the traces describe the
// columns.
const (
	FormatOpenb TraceFormat = iota + 1
	FormatPhilly
	FormatPollux
	FormatHistory
)

// String returns the format's display name.
func (f TraceFormat) String() string {
	switch f {
	case FormatOpenb:
		return "openb"
	case FormatPhilly:
		return "Philly"
	case FormatPollux:
		return "Pollux"
	case FormatHistory:
		return "llmos history"
	}
	return fmt.Sprintf("format %d", int(f))
}

// Limits on a trace file.
const (
	MaxTraceRows   = 5_000_000 // jobs or nodes
	maxLineBytes   = 1 << 16
	maxHeaderLines = 1000 // title lines above the header, and empty lines
	maxColumns     = 64
	maxNameBytes   = 256
	maxSeconds     = 100_000_000 // for a relative time or a duration; about three years
	maxGPUs        = 100_000     // per job or node
	maxCPUMilli    = 1 << 40
	maxMemoryBytes = 1 << 56
)

// TraceJob is one job of a trace. Times are in milliseconds. Submit is relative to the file's own
// origin, so only differences are meaningful.
type TraceJob struct {
	Name  string
	User  string // empty if the format has no users
	Queue string // Philly virtual cluster or llmos queue; empty for other formats

	Submit   int64
	Duration int64 // run time on the requested resources; at least 1

	Tasks       int      // at least 1
	GPUs        int      // devices per task; 1 if GPUMilli is below 1000
	GPUMilli    int      // thousandths of each device, 1 to 1000; 0 if GPUs is 0
	CPUMilli    int64    // per task
	MemoryBytes int64    // per task
	Models      []string // allowed device models, sorted; empty means any
}

// TotalGPUs returns the number of devices that the job uses. A shared device counts as one.
func (j *TraceJob) TotalGPUs() int { return j.Tasks * j.GPUs }

// Trace holds the jobs of one file, sorted by submit time and then by position in the file.
type Trace struct {
	Format TraceFormat
	Jobs   []TraceJob
}

// CheckRowLimit returns an error if r has more rows than ReadTrace accepts. It only counts lines,
// whereas ReadTrace would fill memory before reaching the limit.
func CheckRowLimit(name string, r io.Reader) error {
	rows, buf := 0, make([]byte, 1<<20)
	for {
		n, err := r.Read(buf)
		if rows += bytes.Count(buf[:n], []byte{'\n'}); rows > MaxTraceRows+maxHeaderLines {
			return limitErrorf(name, rows, "the file has more than %d rows", MaxTraceRows).Hint("split the file into smaller files")
		}
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return wrapReadError(name, err)
		}
	}
}

// ReadTrace reads a trace in any supported format. name is used only in error messages. Bad input
// yields a *fault.Error of kind INVALID, with the line and column, or of kind LIMIT.
func ReadTrace(name string, r io.Reader) (*Trace, error) {
	first, rest, err := peekFirstByte(name, r)
	switch {
	case err != nil:
		return nil, err
	case first == '{':
		jobs, err := readHistoryJSONL(name, rest)
		return newSortedTrace(name, FormatHistory, jobs, err)
	case first == '[':
		return nil, invalidAtf(name, 1, "", "the file is a JSON array, but a trace must have one JSON object per line").Hint("to convert the file, run: jq -c '.[]' FILE")
	}
	t, err := newCSVReader(name, rest, func(header []string) bool {
		return slices.ContainsFunc(csvFormats, func(k csvFormat) bool { return k.matchesHeader(header) })
	})
	if err != nil {
		return nil, err
	}
	for _, k := range csvFormats {
		if k.matchesHeader(t.header) {
			jobs, err := k.read(t)
			return newSortedTrace(name, k.format, jobs, err)
		}
	}
	return nil, t.unknownHeaderError("the supported formats and their columns are openb (num_gpu, gpu_milli), Philly (timestamp, num_gpus), Pollux (application) " +
		"and llmos history export (id, submit)")
}

// csvFormat describes one CSV trace format.
type csvFormat struct {
	format           TraceFormat
	signatureColumns []string // columns that identify the format
	read             func(*csvReader) ([]TraceJob, error)
}

func (f csvFormat) matchesHeader(header []string) bool {
	return !slices.ContainsFunc(f.signatureColumns, func(c string) bool { return !slices.Contains(header, c) })
}

// csvFormats lists the CSV formats. The first format that matches the header is used.
var csvFormats = []csvFormat{
	{FormatHistory, []string{"id", "submit"}, readHistoryCSV},
	{FormatOpenb, []string{"num_gpu", "gpu_milli"}, readOpenbTrace},
	{FormatPhilly, []string{"timestamp", "num_gpus"}, readPhillyTrace},
	{FormatPollux, []string{"application"}, readPolluxTrace},
}

// maxSubmitGap is the longest accepted time between consecutive submissions. A longer gap is
// probably a typo, and would make the simulation run through years of idle time.
const maxSubmitGap = 400 * 24 * time.Hour

func newSortedTrace(name string, f TraceFormat, jobs []TraceJob, err error) (*Trace, error) {
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(jobs, func(a, b TraceJob) int { return cmp.Compare(a.Submit, b.Submit) })
	for i := 1; i < len(jobs); i++ {
		if gap := time.Duration(jobs[i].Submit-jobs[i-1].Submit) * time.Millisecond; gap > maxSubmitGap {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s: job %s is submitted %d days after the previous job, %s; the gap is too long",
				name, quoteTruncated(jobs[i].Name), int(gap.Hours()/24), quoteTruncated(jobs[i-1].Name)).Hint("check the submit times of both jobs")
		}
	}
	return &Trace{Format: f, Jobs: jobs}, nil
}
