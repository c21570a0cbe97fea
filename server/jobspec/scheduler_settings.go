package jobspec

import (
	"slices"
	"strconv"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file converts scheduler settings between pb.SchedulerConfig and the KEY=VALUE form that
// users see.

// Keywords for setting values.
const (
	settingValueDefault = "default" // resets a setting
	settingValueOn      = "on"
	settingValueOff     = "off"
)

// SchedulerSetting describes one user-visible scheduler setting.
type SchedulerSetting struct {
	Key         string                           // such as scheduler.backfill
	Default     string                           // default value, for display
	Description string                           // one line of help text
	get         func(*pb.SchedulerConfig) string // returns "" if the setting is unset
	set         func(*pb.SchedulerConfig, string) error
	clear       func(*pb.SchedulerConfig)
}

// Get returns the formatted value of the setting in c. If the setting is unset, Get returns the
// default and false.
func (s *SchedulerSetting) Get(c *pb.SchedulerConfig) (value string, set bool) {
	if v := s.get(c); v != "" {
		return v, true
	}
	return s.Default, false
}

const (
	settingPrefix        = "scheduler."
	maxReservationsLimit = 1000
)

// SchedulerSettings lists all scheduler settings, in documentation order.
var SchedulerSettings = []*SchedulerSetting{
	newEnumSetting("order", "order of pending jobs: by fair share, by submission time, or by least attained service",
		func(c *pb.SchedulerConfig) *string { return &c.Order }, "fair", "fifo", "las"),
	newEnumSetting("backfill", "backfill policy, which decides when a job may start ahead of a blocked job",
		func(c *pb.SchedulerConfig) *string { return &c.Backfill }, "easy", "conservative", "none"),
	newDurationSetting("hold_after", "30s", "how long a job is blocked before the scheduler reserves capacity for it", false, func(c *pb.SchedulerConfig) *int64 { return &c.HoldAfterMs }),
	{Key: settingPrefix + "reservations_max", Default: "1 (easy), 100 (conservative)", Description: "maximum number of blocked jobs that have capacity reserved",
		get: func(c *pb.SchedulerConfig) string {
			if c.GetReservationsMax() == 0 {
				return ""
			}
			return strconv.Itoa(int(c.ReservationsMax))
		},
		set: func(c *pb.SchedulerConfig, text string) error {
			n, err := strconv.ParseInt(text, 10, 32)
			if err != nil || n < 1 || n > maxReservationsLimit {
				return invalidf("invalid value %s: must be a number from 1 to %d", fault.Quoted(text), maxReservationsLimit)
			}
			c.ReservationsMax = int32(n)
			return nil
		},
		clear: func(c *pb.SchedulerConfig) { c.ReservationsMax = 0 }},
	newDurationSetting("usage_half_life", "7d", "half-life of past usage in fair share; off ignores past usage", true,
		func(c *pb.SchedulerConfig) *int64 { return &c.UsageHalfLifeMs }),
	newSwitchSetting(settingPrefix+"preemption", settingValueOn, "whether the scheduler may stop a job to start another job", func(c *pb.SchedulerConfig) *bool { return &c.NoPreempt }),
	newDurationSetting("min_run", "1m", "minimum run time before a job can be preempted; off means no minimum", true, func(c *pb.SchedulerConfig) *int64 { return &c.MinRunMs }),
	newDurationSetting("restart", "30s", "restart time that the scheduler assumes when it estimates the cost of a preemption", false, func(c *pb.SchedulerConfig) *int64 { return &c.RestartMs }),
	newDurationSetting("elastic_every", "1m", "interval at which elastic jobs are resized; off disables resizing", true, func(c *pb.SchedulerConfig) *int64 { return &c.ElasticEveryMs }),
	newDurationSetting("avoid", "1h", "how long a job avoids a node on which it failed; off disables avoidance", true, func(c *pb.SchedulerConfig) *int64 { return &c.AvoidMs }),
	newDurationSetting("claim", "2m", "how long capacity freed by preemption stays reserved for the preempting job", false, func(c *pb.SchedulerConfig) *int64 { return &c.ClaimMs }),
	newDurationSetting("checkpoint_retention", "none", "how long a finished job keeps its checkpoints and written files", false,
		func(c *pb.SchedulerConfig) *int64 { return &c.CheckpointRetentionMs }),
	newDurationSetting("ephemeral_retention", "1h", "how long an unreachable ephemeral node is kept; off disables automatic removal", true, func(c *pb.SchedulerConfig) *int64 { return &c.EphemeralRetentionMs }),
	healthDrainSetting,
	multiTeamSetting,
}

const settingValueAuto = "auto"

var multiTeamSetting = &SchedulerSetting{
	Key:         "security.multi_team",
	Default:     settingValueAuto,
	Description: "whether queues are isolated and have a priority limit; auto changes to on when the cluster has two teams (auto, on, off)",
	get: func(c *pb.SchedulerConfig) string {
		switch {
		case c.GetMultiTeam():
			return settingValueOn
		case c.GetMultiTeamOff():
			return settingValueOff
		}
		return ""
	},
	set: func(c *pb.SchedulerConfig, text string) error {
		if text != settingValueAuto && text != settingValueOn && text != settingValueOff {
			return invalidf("invalid value %s: must be auto, on or off", fault.Quoted(text))
		}
		c.MultiTeam = text == settingValueOn
		c.MultiTeamOff = text == settingValueOff
		return nil
	},
	clear: func(c *pb.SchedulerConfig) { c.MultiTeam, c.MultiTeamOff = false, false },
}

// newSwitchSetting returns a setting that is on or off. The field is true if the value differs from
// defaultValue.
func newSwitchSetting(key, defaultValue, description string, of func(*pb.SchedulerConfig) *bool) *SchedulerSetting {
	other := settingValueOn
	if defaultValue == settingValueOn {
		other = settingValueOff
	}
	return &SchedulerSetting{Key: key, Default: defaultValue, Description: description + " (on, off)",
		get: func(c *pb.SchedulerConfig) string {
			if *of(c) {
				return other
			}
			return ""
		},
		set: func(c *pb.SchedulerConfig, text string) error {
			if text != settingValueOn && text != settingValueOff {
				return invalidf("invalid value %s: must be on or off", fault.Quoted(text))
			}
			*of(c) = text == other
			return nil
		},
		clear: func(c *pb.SchedulerConfig) { *of(c) = false }}
}

// newEnumSetting returns a setting whose value is one of known. The first value is the default.
func newEnumSetting(key, description string, of func(*pb.SchedulerConfig) *string, known ...string) *SchedulerSetting {
	return &SchedulerSetting{Key: settingPrefix + key, Default: known[0], Description: description + " (" + strings.Join(known, ", ") + ")",
		get: func(c *pb.SchedulerConfig) string { return *of(c) },
		set: func(c *pb.SchedulerConfig, text string) error {
			if !slices.Contains(known, text) {
				e := invalidf("invalid value %s: must be one of %s", fault.Quoted(text), strings.Join(known, ", "))
				if suggestion, _ := SuggestField(text, known); suggestion != "" {
					return e.Hint("did you mean %s?", suggestion)
				}
				return e
			}
			*of(c) = text
			return nil
		},
		clear: func(c *pb.SchedulerConfig) { *of(c) = "" }}
}

// newDurationSetting returns a setting whose value is a duration. If mayBeOff is true, the value
// "off" is also accepted and stored as -1.
func newDurationSetting(key, defaultValue, description string, mayBeOff bool, of func(*pb.SchedulerConfig) *int64) *SchedulerSetting {
	return &SchedulerSetting{Key: settingPrefix + key, Default: defaultValue, Description: description,
		get: func(c *pb.SchedulerConfig) string {
			switch ms := *of(c); {
			case ms == 0:
				return ""
			case ms < 0:
				return settingValueOff
			default:
				return FormatDuration(ms)
			}
		},
		set: func(c *pb.SchedulerConfig, text string) error {
			if text == settingValueOff && mayBeOff {
				*of(c) = -1
				return nil
			}
			ms, err := ParseDuration(text)
			if err != nil {
				return err
			}
			if ms > maxDurationMS {
				return invalidf("%s is out of range", text).Hint("use at most %s", FormatDuration(maxDurationMS))
			}
			*of(c) = ms
			return nil
		},
		clear: func(c *pb.SchedulerConfig) { *of(c) = 0 }}
}

// SetSchedulerSetting applies a KEY=VALUE assignment to c. The value "default" resets the setting.
// A returned error is a *fault.Error with a hint, which suggests the closest key if the key is
// unknown.
func SetSchedulerSetting(c *pb.SchedulerConfig, assignment string) error {
	key, value, assigned := strings.Cut(assignment, "=")
	key, value = strings.TrimSpace(key), strings.TrimSpace(value)
	s, err := FindSchedulerSetting(key)
	if err != nil {
		return err
	}
	if !assigned || value == "" {
		return invalidf("setting %s has no value", s.Key).Hint("use KEY=VALUE, such as %s=%s", s.Key, strings.Fields(s.Default)[0])
	}
	if value == settingValueDefault {
		s.clear(c)
		return nil
	}
	if err := s.set(c, value); err != nil {
		f := fault.From(err).At(s.Key, 0)
		if f.Fault.Hint == "" {
			f.Hint("the default is %s", s.Default)
		}
		return f
	}
	return nil
}

// FindSchedulerSetting returns the setting for key. A prefix such as "scheduler." is optional.
func FindSchedulerSetting(key string) (*SchedulerSetting, error) {
	var keys, short []string
	for _, s := range SchedulerSettings {
		if key == s.Key || key == withoutPrefix(s.Key) {
			return s, nil
		}
		keys, short = append(keys, s.Key), append(short, withoutPrefix(s.Key))
	}
	e := invalidf("unknown setting %s", fault.Quoted(key))
	suggestion, _ := SuggestField(withoutPrefix(key), short)
	if i := slices.Index(short, suggestion); i >= 0 {
		return nil, e.Hint("did you mean %s?", keys[i])
	}
	return nil, e.Hint("the settings are %s", strings.Join(keys, ", "))
}

// withoutPrefix returns the part of a setting's key after the first dot.
func withoutPrefix(key string) string { return key[strings.Index(key, ".")+1:] }

// ValidateSchedulerConfig validates an untrusted scheduler configuration. Invalid settings are
// reported as an ErrorList.
func ValidateSchedulerConfig(config *pb.SchedulerConfig) error {
	if config == nil {
		return invalidf("the scheduler configuration is missing")
	}
	var errs ErrorList
	for _, s := range SchedulerSettings {
		value, set := s.Get(config)
		if !set {
			continue
		}
		if err := s.set(&pb.SchedulerConfig{}, value); err != nil {
			errs = append(errs, fault.From(err).At(s.Key, 0))
		}
	}
	if len(errs) == 0 {
		return nil
	}
	return errs
}
