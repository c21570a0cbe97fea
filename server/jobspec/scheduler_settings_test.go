package jobspec

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// TestSchedulerSettingsCanBeSetReadAndReset sets every setting, reads it back, and resets it to its
// default.
func TestSchedulerSettingsCanBeSetReadAndReset(t *testing.T) {
	values := map[string]string{"order": "las", "backfill": "none", "hold_after": "1m30s", "reservations_max": "7", "usage_half_life": "off",
		"preemption": "off", "min_run": "off", "restart": "5s", "elastic_every": "off", "avoid": "off", "checkpoint_retention": "720h", "claim": "3m", "ephemeral_retention": "off", "security.multi_team": "on",
		"health.max_drained": "0%"}
	config := &pb.SchedulerConfig{}
	for _, s := range SchedulerSettings {
		short := strings.TrimPrefix(s.Key, settingPrefix)
		if value, set := s.Get(config); set || value != s.Default {
			t.Errorf("Get() of the unset setting %s = %s, %v, want %s, false", s.Key, value, set, s.Default)
		}
		if err := SetSchedulerSetting(config, short+"="+values[short]); err != nil {
			t.Errorf("SetSchedulerSetting(%s) failed: %v", s.Key, err)
		}
		if value, set := s.Get(config); !set || value != values[short] {
			t.Errorf("Get() of setting %s = %s, want the assigned value %q", s.Key, value, values[short])
		}
	}
	if err := ValidateSchedulerConfig(config); err != nil {
		t.Errorf("ValidateSchedulerConfig() after assigning every setting = %v, want nil", err)
	}
	// Every field of SchedulerConfig must have a setting.
	config.ModifyIndex = 1
	off := &pb.SchedulerConfig{MultiTeam: true} // this setting has two fields
	if err := SetSchedulerSetting(off, "security.multi_team=off"); err != nil || off.MultiTeam {
		t.Errorf("SetSchedulerSetting(security.multi_team=off) = %v, and left %v", err, off)
	}
	proto.Merge(config, off)
	fields := config.ProtoReflect()
	for i := range fields.Descriptor().Fields().Len() {
		if f := fields.Descriptor().Fields().Get(i); !fields.Has(f) {
			t.Errorf("SchedulerConfig field %s is unset after assigning every setting, want a setting for each field", f.Name())
		}
	}
	config.ModifyIndex = 0
	for _, s := range SchedulerSettings {
		if err := SetSchedulerSetting(config, s.Key+" = default"); err != nil {
			t.Errorf("SetSchedulerSetting(%s = default) failed: %v", s.Key, err)
		}
	}
	if !proto.Equal(config, &pb.SchedulerConfig{}) {
		t.Errorf("SchedulerConfig after resetting every setting = %v, want it empty", config)
	}
	for assignment, want := range map[string]string{"bakfill=easy": "did you mean scheduler.backfill?", "hold_after=soon": "scheduler.hold_after: ", "order=": "has no value",
		"reservations_max=0": "from 1 to 1000", "preemption=no": "must be on or off", "hold_after=off": "invalid duration", "claim=999d": "use at most", "order=fiar": "did you mean fair?"} {
		if err := SetSchedulerSetting(config, assignment); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("SetSchedulerSetting(%q) = %v, want an error that contains %q", assignment, err, want)
		}
	}
	for want, c := range map[string]*pb.SchedulerConfig{"configuration is missing": nil, "scheduler.order": {Order: "x"}, "scheduler.hold_after": {HoldAfterMs: -5}, "scheduler.reservations_max": {ReservationsMax: -1}} {
		if err := ValidateSchedulerConfig(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ValidateSchedulerConfig(%v) = %v, want an error that contains %q", c, err, want)
		}
	}
}
