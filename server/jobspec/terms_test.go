package jobspec

import (
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestTimeExpressionsAreParsedIntoTimestamps(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		text string
		zone *time.Location
		want string // the expected time in UTC, or the expected error text
	}{
		{"2026-12-01T08:00Z", nil, "2026-12-01T08:00:00Z"}, {"2026-12-01T08:00:30Z", nil, "2026-12-01T08:00:30Z"},
		{"2026-12-01 09:00+01:00", nil, "2026-12-01T08:00:00Z"}, {"2026-12-01T09:00", berlin, "2026-12-01T08:00:00Z"},
		{"2026-07-01 10:00", berlin, "2026-07-01T08:00:00Z"}, {"2026-12-01", berlin, "2026-11-30T23:00:00Z"},
		{"2026-12-01T08:00", nil, "has no time zone (hint: use 2026-12-01T08:00Z for UTC"}, {"2026-13-01T08:00Z", nil, "invalid timestamp"},
		{"soon", berlin, "invalid timestamp"}, {"0026-12-01T08:00Z", nil, "use a year from 2000 to 2200"}, {"", nil, "invalid timestamp"},
	} {
		ms, err := ParseTime(c.text, c.zone)
		got := time.UnixMilli(ms).UTC().Format(time.RFC3339)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("ParseTime(%q) = %s, want %s", c.text, got, c.want)
		}
	}
}

func TestPriorityAndDependencyStringsAreParsed(t *testing.T) {
	for text, want := range map[string]int32{"low": 25, "normal": 50, "high": 75, "urgent": 90, "LOW": 25, "0": 0, "100": 100, "7": 7} {
		if got, err := ParsePriority(text); err != nil || got != want {
			t.Errorf("ParsePriority(%q) = %d, %v, want %d", text, got, err, want)
		}
	}
	for text, want := range map[string]string{"hihg": "did you mean high?", "1..3": "invalid priority", "": "invalid priority", "top": "use low, normal"} {
		if _, err := ParsePriority(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParsePriority(%q) returned %v, want an error that contains %q", text, err, want)
		}
	}
	for text, want := range map[string]string{"a": "OK", "a:ok": "OK", "a:any": "ANY", "a:failed": "FAILED", "a:never": "must be ok, any, failed"} {
		dep, err := ParseDependency(text)
		got := dep.GetKind().String()
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("ParseDependency(%q) = %s, want %s", text, got, want)
		}
	}
}

// TestParseCronScheduleRejectsInvalidInput checks the errors for invalid schedules, and the
// suggestions for misspelled time zones.
func TestParseCronScheduleRejectsInvalidInput(t *testing.T) {
	for schedule, want := range map[string]string{"": "must have 5 fields, not 0", "TZ=UTC": "must have 5 fields, not 1", "CRON_TZ=UTC * * * *": "is not a valid minute", ", * * * *": "is not a valid minute",
		"* * * * 8": "is not a valid day of week", "* * * * 5-8": "is not a valid day of week", "* * * * fri-mon": "is not a valid day of week", "1-0 * * * *": "is not a valid minute", "*/0 * * * *": "is not a valid minute", "* 24 * * *": "is not a valid hour",
		"0 0 31 4 *": "never matches a date", "0 0 31 2 *": "never matches a date", "@every 1ms": "must be a duration of at least 1s", strings.Repeat("1,", 300) + "1 * * * *": "bytes long"} {
		if _, err := ParseCronSchedule(&pb.CronSpec{Schedule: schedule}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseCronSchedule(%q) returned %v, want an error that contains %q", schedule, err, want)
		}
	}
	for zone, suggestion := range map[string]string{"europe/berlin": "Europe/Berlin", "Berlin": "Europe/Berlin", "Europe/Berln": "Europe/Berlin", "new york": "America/New_York",
		"Local": "", "Mars/Olympus": "", "../../etc/passwd": "", strings.Repeat("x", 300): ""} {
		_, err := ParseCronSchedule(&pb.CronSpec{Schedule: "* * * * *", TimeZone: zone})
		hint := "use an IANA name such as Europe/Berlin, or omit the time zone to use UTC"
		if suggestion != "" {
			hint = "did you mean " + suggestion + "? Omit the time zone to use UTC"
		}
		if err == nil || !strings.Contains(err.Error(), "unknown time zone") || fault.From(err).Fault.Field != "time_zone" || fault.From(err).Fault.Hint != hint {
			t.Errorf("ParseCronSchedule() with time zone %q returned %v, want an \"unknown time zone\" error with the hint %q", zone, err, hint)
		}
	}
}
