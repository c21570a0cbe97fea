package simulate

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
)

// HistoryRecord is one finished job in the output of llmos history export. It is encoded as a JSON
// line, or as a CSV row with the same column names. Times are Unix seconds with millisecond
// precision.
type HistoryRecord struct {
	ID          string  `json:"id"`
	User        string  `json:"user"`
	Queue       string  `json:"queue"`
	Submit      float64 `json:"submit"`
	Start       float64 `json:"start"` // 0 if the job never ran
	End         float64 `json:"end"`
	Run         float64 `json:"run"` // run time in seconds over all attempts; 0 means End - Start
	Tasks       int     `json:"tasks"`
	GPUs        int     `json:"gpus"` // per task
	CPUMilli    int64   `json:"cpu_milli"`
	MemoryBytes int64   `json:"memory_bytes"`
	Share       int     `json:"share"` // thousandths of each device
	Model       string  `json:"model"`
	State       string  `json:"state"`
	Attempts    int     `json:"attempts"`
}

// historyColumns are the CSV columns, in output order.
var historyColumns = []string{"id", "user", "queue", "submit", "start", "end", "tasks", "gpus", "run", "cpu_milli",
	"memory_bytes", "share", "model", "state", "attempts"}

// historyTextColumns are the columns that are not numeric.
var historyTextColumns = []string{"id", "user", "queue", "model", "state"}

// HistoryWriter writes records as JSON lines or CSV. It writes incrementally, so a long history
// does not have to fit in memory.
type HistoryWriter struct {
	jsonEncoder *json.Encoder
	csvWriter   *csv.Writer // nil when writing JSON lines
}

// NewHistoryWriter returns a writer that writes CSV to w if asCSV is set, and JSON lines otherwise.
func NewHistoryWriter(w io.Writer, asCSV bool) *HistoryWriter {
	if !asCSV {
		return &HistoryWriter{jsonEncoder: json.NewEncoder(w)}
	}
	h := &HistoryWriter{csvWriter: csv.NewWriter(w)}
	_ = h.csvWriter.Write(historyColumns) // any error is reported after Flush
	return h
}

// Write appends records to the output.
func (h *HistoryWriter) Write(records []HistoryRecord) error {
	if h.csvWriter == nil {
		for i := range records {
			if err := h.jsonEncoder.Encode(&records[i]); err != nil {
				return fmt.Errorf("cannot write job %s: %w", records[i].ID, err)
			}
		}
		return nil
	}
	for i := range records {
		_ = h.csvWriter.Write(records[i].csvRow())
	}
	h.csvWriter.Flush()
	if err := h.csvWriter.Error(); err != nil {
		return fmt.Errorf("cannot write the job history: %w", err)
	}
	return nil
}

func (r *HistoryRecord) csvRow() []string {
	seconds := func(f float64) string { return strconv.FormatFloat(f, 'f', 3, 64) }
	return []string{escapeFormula(r.ID), escapeFormula(r.User), escapeFormula(r.Queue),
		seconds(r.Submit), seconds(r.Start), seconds(r.End), strconv.Itoa(r.Tasks),
		strconv.Itoa(r.GPUs), seconds(r.Run), strconv.FormatInt(r.CPUMilli, 10), strconv.FormatInt(r.MemoryBytes, 10), strconv.Itoa(r.Share),
		escapeFormula(r.Model), escapeFormula(r.State), strconv.Itoa(r.Attempts)}
}

// readHistoryJSONL reads a history in JSON lines format. Jobs that never ran are skipped.
func readHistoryJSONL(name string, r *bufio.Reader) ([]TraceJob, error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 0, 4096), maxLineBytes)
	var jobs []TraceJob
	line := 0
	for lines.Scan() {
		line++
		text := bytes.TrimSpace(lines.Bytes())
		if len(text) == 0 {
			continue
		}
		if len(jobs) >= MaxTraceRows {
			return nil, limitErrorf(name, line, "the file has more than %d jobs", MaxTraceRows).Hint("split the file into smaller files")
		}
		rec, err := parseHistoryLine(name, line, text)
		if err != nil {
			return nil, err
		}
		job, ran, err := rec.toJob(name, line)
		if err != nil {
			return nil, err
		}
		if ran {
			jobs = append(jobs, job)
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return nil, limitErrorf(name, line+1, "the line is longer than %d bytes", maxLineBytes).Hint("put each job on a separate line")
	}
	if err := lines.Err(); err != nil {
		return nil, wrapReadError(name, err)
	}
	return rebaseSubmitTimes(jobs), nil
}

// jsonHistoryLine decodes a HistoryRecord leniently, because some tools write integers as 4.0.
type jsonHistoryLine struct {
	HistoryRecord
	Submit      *float64 `json:"submit"`
	Tasks       float64  `json:"tasks"`
	GPUs        float64  `json:"gpus"`
	CPUMilli    float64  `json:"cpu_milli"`
	MemoryBytes float64  `json:"memory_bytes"`
	Share       float64  `json:"share"`
	Attempts    float64  `json:"attempts"`
}

// parseHistoryLine parses one JSON line.
func parseHistoryLine(name string, line int, text []byte) (HistoryRecord, error) {
	var w jsonHistoryLine
	if err := json.Unmarshal(text, &w); err != nil {
		return w.HistoryRecord, jsonLineError(name, line, err)
	}
	if column := findNullNumericColumn(text); column != "" {
		return w.HistoryRecord, invalidAtf(name, line, column, "%s must be a number, not null", column).Hint("add a number, or remove the line")
	}
	if w.Submit == nil {
		return w.HistoryRecord, invalidAtf(name, line, "submit", "the job has no submit time").Hint("add a submit field in Unix seconds, as llmos history export does")
	}
	for i, value := range []float64{w.Tasks, w.GPUs, w.CPUMilli, w.MemoryBytes, w.Share, w.Attempts} {
		column := []string{"tasks", "gpus", "cpu_milli", "memory_bytes", "share", "attempts"}[i]
		if value != math.Trunc(value) || math.Abs(value) > maxMemoryBytes {
			return w.HistoryRecord, invalidAtf(name, line, column, "%v is not an integer, or is out of range", value).Hint("use an integer")
		}
	}
	rec := w.HistoryRecord
	rec.Submit, rec.Tasks, rec.GPUs, rec.CPUMilli = *w.Submit, int(w.Tasks), int(w.GPUs), int64(w.CPUMilli)
	rec.MemoryBytes, rec.Share, rec.Attempts = int64(w.MemoryBytes), int(w.Share), int(w.Attempts)
	return rec, nil
}

// findNullNumericColumn returns the name of a numeric column that is null, or "". encoding/json
// would silently read null as 0.
func findNullNumericColumn(text []byte) string {
	if !bytes.Contains(text, []byte("null")) {
		return ""
	}
	var fields map[string]json.RawMessage
	_ = json.Unmarshal(text, &fields) // the caller has already parsed text
	i := slices.IndexFunc(historyColumns, func(c string) bool { return string(fields[c]) == "null" && !slices.Contains(historyTextColumns, c) })
	if i < 0 {
		return ""
	}
	return historyColumns[i]
}

func jsonLineError(name string, line int, err error) error {
	if kind, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		field := kind.Field[strings.LastIndex(kind.Field, ".")+1:] // omit the names of embedded structs
		return invalidAtf(name, line, field, "%s cannot be a JSON %s", field, kind.Value).Hint("write numbers without quotes and strings with quotes")
	}
	return invalidAtf(name, line, "", "the line is not valid JSON: %v", err).Hint("each line must be one JSON object, as in the output of llmos history export")
}

// readHistoryCSV reads a history in CSV format. Jobs that never ran are skipped.
func readHistoryCSV(t *csvReader) ([]TraceJob, error) {
	if err := t.requireColumns(FormatHistory, historyColumns[:8]...); err != nil {
		return nil, err
	}
	var jobs []TraceJob
	for {
		more, err := t.nextRow()
		if err != nil || !more {
			return rebaseSubmitTimes(jobs), err
		}
		rec, err := t.parseHistoryRecord()
		if err != nil {
			return nil, err
		}
		job, ran, err := rec.toJob(t.fileName, t.line)
		if err != nil {
			return nil, err
		}
		if ran {
			jobs = append(jobs, job)
		}
	}
}

// parseHistoryRecord parses the current row. Optional columns that are missing or empty are zero.
func (r *csvReader) parseHistoryRecord() (rec HistoryRecord, err error) {
	for _, f := range []struct {
		column string
		to     *string
	}{{"id", &rec.ID}, {"user", &rec.User}, {"queue", &rec.Queue}, {"model", &rec.Model}, {"state", &rec.State}} {
		if *f.to, err = r.nameField(f.column); err != nil {
			return rec, err
		}
		*f.to = unescapeFormula(*f.to)
	}
	for _, f := range []struct {
		column string
		to     *float64
	}{{"submit", &rec.Submit}, {"start", &rec.Start}, {"end", &rec.End}, {"run", &rec.Run}} {
		if f.column == "run" && r.rawField("run") == "" {
			continue // older exports lack this column
		}
		text, err := r.numericField(f.column)
		if err != nil {
			return rec, err
		}
		if *f.to, err = strconv.ParseFloat(text, 64); err != nil {
			return rec, r.fieldErrorf(f.column, "invalid number of seconds %s", quoteTruncated(r.rawField(f.column))).Hint("use a decimal number, such as 1700000000.250")
		}
	}
	ints := []struct {
		column string
		to     *int64
	}{{"cpu_milli", &rec.CPUMilli}, {"memory_bytes", &rec.MemoryBytes}}
	var tasks, gpus, share, attempts int64
	for _, f := range append(ints, []struct {
		column string
		to     *int64
	}{{"tasks", &tasks}, {"gpus", &gpus}, {"share", &share}, {"attempts", &attempts}}...) {
		if r.rawField(f.column) == "" {
			continue
		}
		if *f.to, err = r.intField(f.column, math.MinInt32, maxMemoryBytes); err != nil {
			return rec, err
		}
	}
	rec.Tasks, rec.GPUs, rec.Share, rec.Attempts = int(tasks), int(gpus), int(share), int(attempts)
	return rec, nil
}

// maxUnixSeconds is the latest accepted Unix time, in the year 5138.
const maxUnixSeconds = 1e11

// toJob validates a record and converts it to a trace job. ran is false if the job never ran.
func (r *HistoryRecord) toJob(name string, line int) (j TraceJob, ran bool, err error) {
	bad := func(column, format string, args ...any) *fault.Error {
		return invalidAtf(name, line, column, format, args...)
	}
	for _, f := range []struct {
		column string
		value  float64
	}{{"submit", r.Submit}, {"start", r.Start}, {"end", r.End}, {"run", r.Run}} {
		if !(f.value >= 0 && f.value <= maxUnixSeconds) {
			return j, false, bad(f.column, "invalid time %v", f.value).Hint("use non-negative Unix time in seconds")
		}
	}
	for _, f := range []struct {
		column    string
		value     int64
		low, high int64
	}{{"tasks", int64(r.Tasks), 1, maxGPUs}, {"gpus", int64(r.GPUs), 0, maxGPUs}, {"cpu_milli", r.CPUMilli, 0, maxCPUMilli},
		{"memory_bytes", r.MemoryBytes, 0, maxMemoryBytes}, {"share", int64(r.Share), 0, 1000}, {"attempts", int64(r.Attempts), 0, math.MaxInt32}} {
		if f.value < f.low || f.value > f.high {
			return j, false, bad(f.column, "%d is out of range", f.value).Hint("use a number from %d to %d", f.low, f.high)
		}
	}
	switch {
	case r.ID == "" || len(r.ID) > maxNameBytes:
		return j, false, bad("id", "invalid job ID %s", quoteTruncated(r.ID)).Hint("give each job an ID, such as train-3")
	case r.Start == 0:
		return j, false, nil
	case r.Start < r.Submit:
		return j, false, bad("start", "the job starts %.3f s before it is submitted", r.Submit-r.Start).Hint("the times must satisfy submit <= start <= end")
	case r.End-r.Start > maxSeconds:
		return j, false, bad("end", "the job ran for %.0f s; the limit is %d s", r.End-r.Start, int64(maxSeconds)).Hint("use Unix time in seconds")
	case r.End < r.Start:
		return j, false, bad("end", "the job ends %.3f s before it starts", r.Start-r.End).Hint("the times must satisfy submit <= start <= end")
	}
	ms := func(s float64) int64 { return int64(math.Round(s * 1000)) }
	j = TraceJob{Name: r.ID, User: r.User, Queue: r.Queue, Submit: ms(r.Submit), Tasks: r.Tasks, GPUs: r.GPUs,
		CPUMilli: r.CPUMilli, MemoryBytes: r.MemoryBytes, Models: parseGPUModels(r.Model)}
	j.Duration = max(1, ms(r.End)-ms(r.Start))
	if run := ms(r.Run); run > 0 {
		if run > j.Duration {
			return j, false, bad("run", "the job's run time is %.3f s, but its start and end are only %.3f s apart", r.Run, r.End-r.Start).
				Hint("run must be at most end - start")
		}
		j.Duration = run
	}
	j.GPUMilli = wholeGPUMilli(r.GPUs)
	if r.GPUs > 0 && r.Share > 0 {
		j.GPUMilli = r.Share
	}
	return j, true, nil
}
