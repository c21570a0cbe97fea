package jobspec

import (
	"slices"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// failureRules returns the rules for the fields that control how a job handles lost, hung or slow
// ranks.
func (d *decoder) failureRules(s *pb.JobSpec) []fieldRule {
	return []fieldRule{
		{"lost_after", d.quantityReader(&s.LostAfterMs, ParseDuration)},
		{"hung_after", d.quantityReader(&s.HungAfterMs, ParseDuration)},
		{"slow_after", d.quantityReader(&s.SlowAfterMs, ParseDuration)},
		{"stop_on_divergence", d.boolReader(&s.StopOnDivergence)},
		{"act_on_auto_metrics", d.boolReader(&s.ActOnAutoMetrics)},
		{"lease", func(n *yamlNode, field string) {
			s.Lease = pb.LeaseMode(d.decodeEnumOrdinal(n, field, "report", "act", "off"))
		}},
		{"on_failure", func(n *yamlNode, field string) {
			s.OnFailure = pb.OnFailure(d.decodeEnumOrdinal(n, field, "restart", "replace"))
		}},
		{"spares", d.intReader(&s.Spares)},
	}
}

// decodeEnumOrdinal decodes one of words and returns its 1-based position, which matches the
// protobuf enum value. It returns 0 for invalid input.
func (d *decoder) decodeEnumOrdinal(n *yamlNode, field string, words ...string) int {
	var word string
	d.enumReader(&word, words...)(n, field)
	return slices.Index(words, word) + 1
}

func (vl *validator) checkFailurePolicy(s *pb.JobSpec) {
	if s.LostAfterMs != 0 {
		vl.checkDurationRange("lost_after", s.LostAfterMs, minLostAfterMS, maxLostAfterMS)
	}
	if s.HungAfterMs != 0 {
		vl.checkDurationRange("hung_after", s.HungAfterMs, minHungAfterMS, maxLostAfterMS)
	}
	if s.SlowAfterMs != 0 {
		vl.checkDurationRange("slow_after", s.SlowAfterMs, minSlowAfterMS, maxLostAfterMS)
	}
	if s.Lease < 0 || s.Lease > pb.LeaseMode_LEASE_MODE_OFF {
		vl.addErrorf("lease", "unknown value %d", s.Lease).Hint("use report, act or off")
	}
	if s.OnFailure < 0 || s.OnFailure > pb.OnFailure_ON_FAILURE_REPLACE {
		vl.addErrorf("on_failure", "unknown value %d", s.OnFailure).Hint("use restart or replace")
	}
	if vl.checkIntRange("spares", int64(s.Spares), 0, limits.Spares); s.Spares > 0 {
		vl.checkSpares(s)
	}
}

func (vl *validator) checkSpares(s *pb.JobSpec) {
	switch {
	case s.OnFailure != pb.OnFailure_ON_FAILURE_REPLACE:
		vl.addErrorf("spares", "spares requires on_failure: replace").Hint("add on_failure: replace")
	case len(s.Roles) != 1 || s.Array != nil || s.Cron != nil:
		vl.addErrorf("spares", "spares requires a job with exactly one role, and is not supported for job arrays and cron jobs").Hint("omit spares")
	case s.Roles[0].GetImage() != "" || len(s.Roles[0].GetPorts()) > 0:
		vl.addErrorf("spares", "spares cannot be used with an image or with named ports").Hint("omit spares")
	case s.Roles[0].GetIdleAfterMs() > 0:
		vl.addErrorf("spares", "spares cannot be used with idle_after, which would stop the idle spare tasks").Hint("omit idle_after; to stop a training job that makes no progress, use hung_after")
	case s.GetPlacement().GetWithin() != "" || s.GetPlacement().GetSpread() != "":
		vl.addErrorf("spares", "spares cannot be used with within or spread, because spare tasks are placed separately").Hint("select the nodes with where, or use prefer_within")
	}
}
