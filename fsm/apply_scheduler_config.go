package fsm

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// Valid values for the order and backfill fields of the scheduler configuration.
var (
	validOrders        = []string{"", "fair", "fifo", "las"}
	validBackfillModes = []string{"", "easy", "conservative", "none"}
)

const (
	maxPolicyDurationMS = int64(366) * 24 * 60 * 60 * 1000 // upper bound for every duration setting
	maxBlockedJobs      = 1000                             // upper bound for the number of blocked jobs with a backfill reservation
	defaultAvoidMS      = 3_600_000
)

// setSchedulerConfig validates and replaces the scheduler configuration.
func (a *applier) setSchedulerConfig(c *pb.SetSchedulerConfig) *pb.Fault {
	next, old := proto.CloneOf(c.GetConfig()), a.txn.SchedulerConfig()
	if next != nil && !a.txn.Supports(stateversion.DurableContent) {
		next.CheckpointRetentionMs = 0
	}
	if next != nil && !a.txn.Supports(stateversion.Enrollment) {
		next.EphemeralRetentionMs = 0
	}
	if next != nil && !a.txn.Supports(stateversion.MultiTeam) {
		next.MultiTeam = false
	}
	if next != nil && !a.txn.Supports(stateversion.Hooks) {
		next.HealthDrainPercent = 0
	}
	if f := checkSchedulerConfig(next); f != nil {
		return f
	}
	next.MultiTeamOff = next.MultiTeamOff && !next.MultiTeam && a.txn.Supports(stateversion.TeamDefaults)
	next.MultiTeam = next.MultiTeam || access.ShouldIsolateTeams(a.txn, next)
	if state.ChangesMultiTeam(old, next) && !c.ChangesMultiTeam { // the setting changed after the leader authorized the command
		return fieldConflictError("config.multi_team", "to see the current configuration, run: llmos config get", "the setting %s was changed by another request", state.MultiTeamSetting)
	}
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	next.ModifyIndex = old.ModifyIndex
	changes := describeConfigChanges(old, next)
	if len(changes) == 0 {
		return nil
	}
	a.txn.PutSchedulerConfig(next)
	a.addEvent("config.changed", "", "", "", "scheduler configuration changed%s: %s", a.txn.ByUserSuffix(c.User), truncateText(strings.Join(changes, ", ")))
	if next.HealthDrainPercent != old.HealthDrainPercent {
		return a.balanceHealthDrains()
	}
	return nil
}

func checkSchedulerConfig(p *pb.SchedulerConfig) *pb.Fault {
	switch {
	case p == nil:
		return invalidFieldError("config", "the request contains no scheduler configuration")
	case !slices.Contains(validOrders, p.Order):
		return withHint(invalidFieldError("config.order", "unknown scheduling order %q", truncateText(p.Order)), "use one of: %s", strings.Join(validOrders[1:], ", "))
	case !slices.Contains(validBackfillModes, p.Backfill):
		return withHint(invalidFieldError("config.backfill", "unknown backfill mode %q", truncateText(p.Backfill)), "use one of: %s", strings.Join(validBackfillModes[1:], ", "))
	case p.HealthDrainPercent > 100:
		return withHint(invalidFieldError("config.health_drain_percent", "invalid percentage %d", p.HealthDrainPercent), "use at most 100, or 0 for the default")
	case p.ReservationsMax < 0 || p.ReservationsMax > maxBlockedJobs:
		return withHint(invalidFieldError("config.reservations_max", "invalid maximum number of jobs with a backfill reservation: %d", p.ReservationsMax), "use a value from 0 to %d; 0 selects the default", maxBlockedJobs)
	}
	for _, d := range []struct {
		name     string
		ms       int64
		negative bool // whether negative values are allowed
	}{
		{"hold_after_ms", p.HoldAfterMs, false}, {"usage_half_life_ms", p.UsageHalfLifeMs, true}, {"min_run_ms", p.MinRunMs, true},
		{"restart_ms", p.RestartMs, false}, {"elastic_every_ms", p.ElasticEveryMs, true}, {"avoid_ms", p.AvoidMs, true}, {"claim_ms", p.ClaimMs, false},
		{"checkpoint_retention_ms", p.CheckpointRetentionMs, false}, {"ephemeral_retention_ms", p.EphemeralRetentionMs, true},
	} {
		if d.ms > maxPolicyDurationMS || d.ms < -maxPolicyDurationMS || d.ms < 0 && !d.negative {
			return withHint(invalidFieldError("config."+d.name, "invalid duration of %d ms", d.ms), "use at most 1 year, or 0 for the default")
		}
	}
	return nil
}

// describeConfigChanges returns one description per changed field, in field order.
func describeConfigChanges(old, next *pb.SchedulerConfig) (out []string) {
	was, is := old.ProtoReflect(), next.ProtoReflect()
	fields := is.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		if !was.Get(f).Equal(is.Get(f)) {
			out = append(out, fmt.Sprintf("%s from %s to %s", f.Name(), formatConfigField(was, f), formatConfigField(is, f)))
		}
	}
	return out
}

func formatConfigField(p protoreflect.Message, f protoreflect.FieldDescriptor) string {
	if !p.Has(f) && f.Kind() != protoreflect.BoolKind {
		return "default"
	}
	return p.Get(f).String()
}

// avoidNode makes a job temporarily avoid a node on which one of its tasks failed. An attempt that
// saved a checkpoint is exempt, because its nodes evidently work and other nodes would have to
// fetch the checkpoint first. The exemption does not apply to an eviction for a slow node.
func (a *applier) avoidNode(jobID, nodeID string, epoch uint64) *pb.Fault {
	forMS := a.txn.SchedulerConfig().AvoidMs
	if forMS == 0 {
		forMS = defaultAvoidMS
	}
	attempt := a.txn.Attempt(jobID, epoch)
	saved := a.txn.Supports(stateversion.RetryBackoff) && a.txn.Job(jobID).GetSavedMs() > attempt.GetPlacedMs()
	if forMS < 0 || saved && attempt.GetEviction() != pb.EvictionKind_EVICTION_KIND_SLOW {
		return nil
	}
	next := state.CopyJob(a.txn.Job(jobID))
	next.Avoid = slices.DeleteFunc(slices.Clone(next.Avoid), func(n *pb.AvoidedNode) bool {
		return n.NodeId == nodeID || n.UntilMs <= a.txn.TimeMS()
	})
	if len(next.Avoid) >= state.MaxAvoidedNodes {
		next.Avoid = next.Avoid[1:]
	}
	next.Avoid = append(next.Avoid, &pb.AvoidedNode{NodeId: nodeID, UntilMs: a.txn.TimeMS() + forMS})
	return a.txn.PutJob(next)
}
