package checkpoints

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Names of the records that describe a job's progress. All other records are results.
const (
	startRecord = "start" // the value is the step that the rank loaded, or 0
	stepRecord  = "step"  // the value is the step that the rank has just taken
)

// reportRecord is a line that testdata/harness.py appends to the report file.
type reportRecord struct {
	Attempt uint64
	Rank    int
	Name    string
	Value   string
}

// readRecords returns the records that the job has reported so far.
func (j *trainingJob) readRecords() []reportRecord {
	text, err := os.ReadFile(filepath.Join(j.controlDir, "report"))
	if os.IsNotExist(err) {
		return nil
	}
	j.Must(err)
	var records []reportRecord
	for line := range strings.Lines(string(text)) {
		if !strings.HasSuffix(line, "\n") { // a rank is still writing the line
			break
		}
		var r reportRecord
		j.Must(json.Unmarshal([]byte(line), &r))
		records = append(records, r)
	}
	return records
}

// startRecords returns the start records, sorted by attempt and rank.
func (j *trainingJob) startRecords() []reportRecord {
	starts := slices.DeleteFunc(j.readRecords(), func(r reportRecord) bool { return r.Name != startRecord })
	slices.SortFunc(starts, func(a, b reportRecord) int {
		return cmp.Or(cmp.Compare(a.Attempt, b.Attempt), cmp.Compare(a.Rank, b.Rank))
	})
	return starts
}

// resultRecords returns the result records in the order in which the ranks reported them.
func (j *trainingJob) resultRecords() []reportRecord {
	return slices.DeleteFunc(j.readRecords(), func(r reportRecord) bool { return r.Name == startRecord || r.Name == stepRecord })
}

// lastResult returns the value that a rank last reported under name.
func (j *trainingJob) lastResult(rank int, name string) string {
	j.T.Helper()
	for _, r := range slices.Backward(j.resultRecords()) {
		if r.Rank == rank && r.Name == name {
			return r.Value
		}
	}
	j.T.Fatalf("rank %d of job %s reported no %s, want a value", rank, j.name, name)
	return ""
}

func (j *trainingJob) checkRankResultEquals(rank int, name, want string) {
	j.T.Helper()
	if got := j.lastResult(rank, name); got != want {
		j.T.Errorf("rank %d of job %s reported %s = %s, want %s", rank, j.name, name, got, want)
	}
}

// checkAttemptStartSteps checks that the job had one attempt for each of the steps, and that all ranks of the
// attempt started from that step.
func (j *trainingJob) checkAttemptStartSteps(steps ...int) {
	j.T.Helper()
	var want []reportRecord
	for i, step := range steps {
		for rank := range j.ranks {
			want = append(want, reportRecord{Attempt: uint64(i + 1), Rank: rank, Name: startRecord, Value: strconv.Itoa(step)})
		}
	}
	if got := j.startRecords(); !slices.Equal(got, want) {
		j.T.Errorf("job %s reported the starts %+v, want %+v", j.name, got, want)
	}
}

// checkLastStepOfEachAttempt checks the last step that the victim took in each attempt, which shows where the
// faults struck.
func (j *trainingJob) checkLastStepOfEachAttempt(want ...int) {
	j.T.Helper()
	last := map[uint64]int{}
	for _, r := range j.readRecords() {
		if r.Rank == j.victim && r.Name == stepRecord {
			step, err := strconv.Atoi(r.Value)
			j.Must(err)
			last[r.Attempt] = step
		}
	}
	for i, step := range want {
		if got := last[uint64(i+1)]; got != step {
			j.T.Errorf("rank %d of attempt %d reported the last step %d, want %d", j.victim, i+1, got, step)
		}
	}
}

// checkResultsMatchReference checks that the job reported every result of the reference job, and that no
// attempt reported a different value. It stops at the first difference, which causes the others.
func (j *trainingJob) checkResultsMatchReference(reference *trainingJob) {
	j.T.Helper()
	for _, got := range j.resultRecords() {
		if want := reference.lastResult(got.Rank, got.Name); got.Value != want {
			j.T.Fatalf("rank %d of attempt %d reported %s = %s, want %s as in job %s", got.Rank, got.Attempt, got.Name, got.Value, want, reference.name)
		}
	}
	for _, want := range reference.resultRecords() {
		j.checkRankResultEquals(want.Rank, want.Name, want.Value)
	}
}
