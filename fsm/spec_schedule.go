package fsm

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on the scheduling fields of a job spec.
const (
	maxDependencies      = limits.Dependencies // per job
	maxArrayDependencies = 100_000             // summed over all tasks of an array
	maxArraySize         = limits.ArraySize
	maxArrayBytes        = 64 << 20 // total spec size of all tasks of an array
	maxScheduleBytes     = limits.ScheduleBytes
	maxGPUModels         = limits.DeviceModels
	maxAffinityNames     = limits.AffinityNames
	maxExprNodes         = limits.ConditionParts
	maxExprDepth         = limits.ConditionDepth
	maxExprValues        = 1024
)

// checkSchedulingSpec validates the time limits, dependencies, array, cron and placement settings
// of a spec.
func checkSchedulingSpec(s *pb.JobSpec) *pb.Fault {
	for _, d := range []struct {
		name string
		ms   int64
	}{
		{"time_limit", s.TimeLimitMs}, {"expected", s.ExpectedMs}, {"deadline", s.DeadlineMs}, {"min_run", s.MinRunMs},
		{"checkpoint_every", s.CheckpointEveryMs}, {"restart", s.RestartMs},
	} {
		if !isValidQuantity(d.ms) {
			return invalidFieldError(d.name, "invalid duration of %d ms", d.ms)
		}
	}
	switch {
	case s.RepairMs > maxQuantity:
		return invalidFieldError("repair", "invalid duration of %d ms", s.RepairMs)
	case s.Reservation != "" && !isValidName(s.Reservation):
		return invalidFieldError("reservation", "invalid reservation name %q", truncateText(s.Reservation))
	}
	if f := checkDependencies(s); f != nil {
		return f
	}
	if f := checkArrayAndCron(s); f != nil {
		return f
	}
	return checkPlacement(s.Placement)
}

func checkDependencies(s *pb.JobSpec) *pb.Fault {
	if len(s.After) > maxDependencies {
		return invalidFieldError("after", "the job has %d dependencies; the limit is %d", len(s.After), maxDependencies)
	}
	for i, d := range s.After {
		field := fmt.Sprintf("after[%d]", i)
		switch {
		case !state.IsValidID(d.GetJob()):
			return invalidFieldError(field+".job", "invalid job name or ID %q", truncateText(d.GetJob()))
		case d.Job == state.JobName(s):
			return withHint(invalidFieldError(field+".job", "job %s cannot depend on itself", d.Job), "to depend on an earlier job with the same name, use its job ID")
		case d.Kind < pb.DependencyKind_DEPENDENCY_KIND_UNSPECIFIED || d.Kind > pb.DependencyKind_DEPENDENCY_KIND_FAILED:
			return invalidFieldError(field+".kind", "unknown dependency condition %d", d.Kind)
		}
	}
	return nil
}

func checkArrayAndCron(s *pb.JobSpec) *pb.Fault {
	array, cron := s.Array, s.Cron
	switch {
	case array != nil && cron != nil:
		return withHint(invalidFieldError("cron", "a job cannot be both a job array and a cron job"), "use a cron job that submits the job array")
	case array != nil && (array.Count < 1 || array.Count > maxArraySize):
		return invalidFieldError("array.count", "invalid array size %d: must be from 1 to %d", array.Count, maxArraySize)
	case array != nil && array.Parallel < 0:
		return withHint(invalidFieldError("array.parallel", "invalid number of parallel array jobs %d", array.Parallel), "use 0 for no limit")
	case array != nil && len(s.After)*int(array.Count) > maxArrayDependencies:
		return withHint(invalidFieldError("after", "too many dependencies: %d array jobs with %d dependencies each", array.Count, len(s.After)), "make a single job depend on the other jobs, and make the array depend on that job")
	case cron != nil && (cron.Schedule == "" || len(cron.Schedule) > maxScheduleBytes):
		return invalidFieldError("cron.schedule", "invalid cron schedule %q", truncateText(cron.Schedule))
	case cron != nil && len(cron.TimeZone) > state.MaxIDBytes:
		return invalidFieldError("cron.time_zone", "invalid time zone %q", truncateText(cron.TimeZone))
	case cron != nil && (cron.Overlap < 0 || cron.Overlap > pb.CronOverlap_CRON_OVERLAP_REPLACE):
		return invalidFieldError("cron.overlap", "unknown cron overlap policy %d", cron.Overlap)
	case cron != nil && len(s.After) > 0:
		return withHint(invalidFieldError("after", "a cron job cannot have dependencies"), "omit the after field")
	}
	return nil
}

func checkPlacement(p *pb.PlacementSpec) *pb.Fault {
	if p == nil {
		return nil
	}
	for _, label := range []struct{ name, text string }{{"within", p.Within}, {"prefer_within", p.PreferWithin}, {"spread", p.Spread}} {
		if label.text != "" && !state.IsValidID(label.text) {
			return invalidFieldError("placement."+label.name, "invalid label %q", truncateText(label.text))
		}
	}
	for _, names := range []struct {
		name string
		list []string
	}{{"near", p.Near}, {"apart", p.Apart}} {
		if len(names.list) > maxAffinityNames {
			return invalidFieldError("placement."+names.name, "the list names %d jobs; the limit is %d", len(names.list), maxAffinityNames)
		}
		for i, name := range names.list {
			if !isValidName(name) {
				return invalidFieldError(fmt.Sprintf("placement.%s[%d]", names.name, i), "invalid job name %q", truncateText(name))
			}
		}
	}
	if p.SpreadSkew < 0 {
		return invalidFieldError("placement.spread_skew", "invalid spread skew %d: must not be negative", p.SpreadSkew)
	}
	return checkExpr("placement.where", p.Where)
}

// checkExpr checks that a node selector expression is complete and within the size and depth
// limits.
func checkExpr(field string, e *pb.Expr) *pb.Fault {
	if e == nil {
		return nil
	}
	left := maxExprNodes
	return checkSubExpr(field, e, 1, &left)
}

func checkSubExpr(field string, e *pb.Expr, depth int, left *int) *pb.Fault {
	*left--
	if depth > maxExprDepth || *left < 0 {
		return invalidFieldError(field, "the constraint is nested more than %d levels deep or has more than %d terms", maxExprDepth, maxExprNodes)
	}
	var parts []*pb.Expr
	word := ""
	switch x := e.GetExpr().(type) {
	case *pb.Expr_All:
		parts, word = x.All.GetOf(), "all"
	case *pb.Expr_Any:
		parts, word = x.Any.GetOf(), "any"
	case *pb.Expr_Not:
		return checkSubExpr(field+".not", x.Not, depth+1, left)
	case *pb.Expr_Match:
		if !state.IsValidID(x.Match.GetKey()) || len(x.Match.Values) > maxExprValues {
			return invalidFieldError(field+".match", "invalid match constraint with key %q and %d values", truncateText(x.Match.GetKey()), len(x.Match.GetValues()))
		}
		return nil
	default:
		return withHint(invalidFieldError(field, "the constraint is empty"), "specify one of all, any, not or match")
	}
	for i, part := range parts {
		if f := checkSubExpr(fmt.Sprintf("%s.%s[%d]", field, word, i), part, depth+1, left); f != nil {
			return f
		}
	}
	return nil
}
