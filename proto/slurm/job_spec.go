package slurm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"llmos/proto/indices"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// ApplyScheduling sets the fields of spec that follow from the options for time, order and arrays.
func ApplyScheduling(spec *pb.JobSpec, v Values, now time.Time) (err error) {
	spec.Hold, spec.NoRequeue = spec.Hold || v.Has("hold"), spec.NoRequeue || v.Has("no-requeue")
	spec.Reservation = cmp.Or(v["reservation"], spec.Reservation)
	if v.Has("time") {
		limit, err := ParseTimeLimit(v["time"])
		if err != nil {
			return err
		}
		spec.TimeLimitMs = limit.Milliseconds()
	}
	if v.Has("begin") {
		begin, err := ParseTime(v["begin"], now, false)
		if err != nil {
			return fmt.Errorf("--begin: %w", err)
		}
		if begin.After(now) {
			spec.StartAfterMs = begin.UnixMilli()
		}
	}
	if _, err := parseNice(v); err != nil {
		return err
	}
	if v.Has("signal") {
		w, err := ParseWarning(v["signal"])
		if err != nil {
			return err
		}
		spec.Warning = &pb.TimeLimitWarning{Signal: WarningSignal, BeforeMs: w.Before.Milliseconds()}
	}
	if v.Has("array") {
		if spec.Array, err = ParseArray(v["array"]); err != nil {
			return err
		}
	}
	if mode := v["open-mode"]; !strings.HasPrefix("append", mode) && !strings.HasPrefix("truncate", mode) {
		return fmt.Errorf("invalid value %q for --open-mode: use append or truncate", mode)
	}
	after, singleton, err := ParseDependencies(v["dependency"])
	spec.After, spec.Singleton = append(spec.After, after...), spec.Singleton || singleton
	return err
}

func parseNice(v Values) (int32, error) {
	if !v.Has("nice") {
		return 0, nil
	}
	nice, err := strconv.ParseInt(cmp.Or(v["nice"], "100"), 10, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid value %q for --nice: use a whole number", v["nice"])
	}
	return int32(nice), nil
}

// Nice returns the value of a job's --nice option, or 0 if the job has no valid value.
func Nice(spec *pb.JobSpec) int32 {
	nice, _ := parseNice(spec.GetSlurm().GetOptions())
	return nice
}

// TakesWholeNodes reports whether --exclusive gives a job all resources of its nodes. In Slurm, the
// values user and mcs only restrict whose jobs may share the nodes.
func TakesWholeNodes(v Values) bool {
	scope := strings.ToLower(v["exclusive"])
	return v.Has("exclusive") && scope != "user" && scope != "mcs"
}

// Appends reports whether --open-mode keeps the content of existing output files.
func Appends(v Values) bool { return strings.HasPrefix(v["open-mode"], "a") }

// Warning is a signal before the time limit.
type Warning struct {
	Signal     int
	Before     time.Duration
	ScriptOnly bool // the signal goes to the batch script instead of the steps
}

// ParseWarning parses --signal.
func ParseWarning(text string) (Warning, error) {
	flags, rest, hasFlags := strings.Cut(text, ":")
	if !hasFlags {
		flags, rest = "", text
	}
	signal, before, hasTime := strings.Cut(rest, "@")
	seconds, err := strconv.ParseUint(before, 10, 16)
	if !hasTime {
		seconds, err = 60, nil
	}
	if err != nil || taskconventions.ParseSignal(signal) == 0 || strings.Trim(strings.ToUpper(flags), "BR") != "" {
		return Warning{}, fmt.Errorf("invalid value %q for --signal: use [B:]SIGNAL[@SECONDS], such as USR1@90", text)
	}
	return Warning{Signal: int(taskconventions.ParseSignal(signal)), Before: time.Duration(max(1, seconds)) * time.Second, ScriptOnly: strings.ContainsAny(flags, "Bb")}, nil
}

// ParseArray parses --array, such as 0-15:4,20%2.
func ParseArray(text string) (*pb.ArraySpec, error) {
	list, parallel, hasLimit := strings.Cut(text, "%")
	limit, err := strconv.ParseUint(parallel, 10, 31)
	if hasLimit && err != nil {
		return nil, fmt.Errorf("invalid job array specification %q: the limit after %% must be a number", text)
	}
	var all []int32
	for item := range strings.SplitSeq(strings.Trim(list, "[]"), ",") {
		span, step, _ := strings.Cut(item, ":")
		from, to, isRange := strings.Cut(span, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 29)
		last, err2 := strconv.ParseUint(to, 10, 29)
		stride, err3 := strconv.ParseUint(cmp.Or(step, "1"), 10, 29)
		if cmp.Or(err1, err2, err3) != nil || last < first || stride == 0 {
			return nil, fmt.Errorf("invalid job array specification %q: use indices and ranges, such as 0-15:4,20%%2", text)
		}
		for i := first; i <= last; i += stride {
			if all = append(all, int32(i)); len(all) > limits.ArraySize {
				return nil, fmt.Errorf("invalid job array specification %q: an array can have at most %d elements", text, limits.ArraySize)
			}
		}
	}
	slices.Sort(all)
	all = slices.Compact(all)
	return &pb.ArraySpec{Count: int32(len(all)), Indices: indices.From(all).String(), Parallel: int32(limit)}, nil
}

// ParseDependencies parses --dependency.
func ParseDependencies(text string) (after []*pb.Dependency, singleton bool, _ error) {
	if strings.Contains(text, "?") {
		return nil, false, errors.New("llmos does not support alternatives with ? in --dependency; use afterany on all jobs, and check their states with sacct")
	}
	for _, item := range (Values{"": text}).List("") {
		kind, jobs, hasKind := strings.Cut(item, ":")
		if strings.EqualFold(item, "singleton") {
			singleton = true
			continue
		}
		if !hasKind {
			kind, jobs = "afterany", item
		}
		for job := range strings.SplitSeq(jobs, ":") {
			d, err := parseDependency(strings.ToLower(kind), strings.TrimSuffix(job, "_*"))
			if err != nil {
				return nil, false, fmt.Errorf("invalid dependency %q: %w", item, err)
			}
			i := slices.IndexFunc(after, func(o *pb.Dependency) bool { return o.Job == d.Job })
			switch {
			case i < 0:
				after = append(after, d)
			case after[i].Kind == pb.DependencyKind_DEPENDENCY_KIND_ANY && !d.Started:
				after[i] = d
			case d.Kind != pb.DependencyKind_DEPENDENCY_KIND_ANY && d.Kind != after[i].Kind:
				return nil, false, fmt.Errorf("the conditions on job %s contradict each other", d.Job)
			}
		}
	}
	return after, singleton, nil
}

func parseDependency(kind, job string) (*pb.Dependency, error) {
	if strings.Contains(job, "+") {
		return nil, errors.New("llmos does not support a delay; use --begin")
	}
	if job == "" || strings.Trim(job, "0123456789_") != "" {
		return nil, errors.New("a job number is missing")
	}
	d := &pb.Dependency{Job: job, Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}
	switch kind {
	case "after":
		d.Started = true
	case "afterany":
	case "afterok", "aftercorr":
		d.Kind, d.Each = pb.DependencyKind_DEPENDENCY_KIND_OK, kind == "aftercorr"
	case "afternotok":
		d.Kind = pb.DependencyKind_DEPENDENCY_KIND_FAILED
	default:
		return nil, errors.New("use after, afterany, afterok, afternotok, aftercorr or singleton")
	}
	return d, nil
}

// MailEvents returns the notification events for --mail-type, and the types that have no event.
func MailEvents(v Values) (events []pb.NotifyEvent, ignored []string, _ error) {
	for _, name := range v.List("mail-type") {
		switch strings.ToUpper(name) {
		case "NONE":
		case "ALL":
			events = append(events, pb.NotifyEvent_NOTIFY_EVENT_FINISHED, pb.NotifyEvent_NOTIFY_EVENT_PREEMPTED)
		case "END":
			events = append(events, pb.NotifyEvent_NOTIFY_EVENT_FINISHED)
		case "FAIL", "TIME_LIMIT":
			events = append(events, pb.NotifyEvent_NOTIFY_EVENT_FAILED)
		case "REQUEUE":
			events = append(events, pb.NotifyEvent_NOTIFY_EVENT_PREEMPTED)
		case "BEGIN", "ARRAY_TASKS", "INVALID_DEPEND", "STAGE_OUT", "TIME_LIMIT_90", "TIME_LIMIT_80", "TIME_LIMIT_50":
			ignored = append(ignored, name)
		default:
			return nil, nil, fmt.Errorf("invalid value %q for --mail-type: use END, FAIL, REQUEUE, ALL or NONE", name)
		}
	}
	slices.Sort(events)
	return slices.Compact(events), ignored, nil
}
