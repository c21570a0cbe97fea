package cron

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const scheduleHint = "use five fields (minute, hour, day of month, month, day of week), such as \"*/5 * * * *\" or \"0 3 * * 1-5\", or a shortcut such as @daily or @every 10m"

const (
	numFields    = 5
	weekdayField = 4 // index of the day-of-week field
	allHoursMask = 1<<24 - 1
)

var fieldNames = [numFields]string{"minute", "hour", "day of month", "month", "day of week"}

// predefinedSchedules maps the standard cron shorthands to the equivalent five fields.
var predefinedSchedules = []struct{ word, fields string }{
	{"@hourly", "0 * * * *"}, {"@daily", "0 0 * * *"}, {"@midnight", "0 0 * * *"}, {"@weekly", "0 0 * * 0"},
	{"@monthly", "0 0 1 * *"}, {"@yearly", "0 0 1 1 *"}, {"@annually", "0 0 1 1 *"},
}

var parser = cron.NewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow)

func parseExpression(text string) (*Schedule, *fault.Error) {
	if len(text) > limits.ScheduleBytes {
		return nil, invalidScheduleError("the schedule is %d bytes long; the limit is %d", len(text), limits.ScheduleBytes).Hint(scheduleHint)
	}
	if span, every := strings.CutPrefix(text, "@every "); every {
		return parseEvery(span)
	}
	fields := strings.Fields(text)
	for _, n := range predefinedSchedules {
		if text == n.word {
			fields = strings.Fields(n.fields)
		}
	}
	if len(fields) != numFields {
		return nil, invalidScheduleError("cron schedule %s must have 5 fields, not %d", fault.Quoted(text), len(fields)).Hint(scheduleHint)
	}
	// Parse one field at a time, with wildcards in the other fields, so that the error can name the
	// invalid field.
	for i, f := range fields {
		singleField := [numFields]string{"*", "*", "*", "*", "*"}
		if i == weekdayField {
			fields[i] = normalizeWeekdays(f)
		}
		singleField[i] = fields[i]
		_, err := parser.Parse(strings.Join(singleField[:], " "))
		if err != nil || strings.Contains(f, "=") || strings.Trim(f, ",") == "" {
			return nil, invalidScheduleError("%s is not a valid %s in a cron schedule", fault.Quoted(f), fieldNames[i]).Hint("%s", fieldHint(i))
		}
	}
	parsed, err := parser.Parse(strings.Join(fields, " "))
	spec, known := parsed.(*cron.SpecSchedule)
	if err != nil || !known {
		return nil, invalidScheduleError("invalid cron schedule %s", fault.Quoted(text)).Hint(scheduleHint)
	}
	spec.Location = time.UTC
	// Next searches five years ahead. Start in a leap year so that February 29 can match.
	if spec.Next(time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)).IsZero() {
		return nil, invalidScheduleError("cron schedule %s never matches a date", fault.Quoted(text)).Hint("check the day of month and the month")
	}
	return &Schedule{fields: *spec, hourly: spec.Hour&allHoursMask == allHoursMask}, nil
}

// parseEvery parses the duration of an "@every" schedule, which is independent of the wall clock.
func parseEvery(span string) (*Schedule, *fault.Error) {
	d, err := time.ParseDuration(span)
	if err != nil || d < time.Second {
		return nil, invalidScheduleError("invalid interval %s: must be a duration of at least 1s", fault.Quoted(span)).Hint("use a duration such as 30s, 10m or 6h")
	}
	return &Schedule{interval: d.Truncate(time.Second)}, nil
}

// normalizeWeekdays rewrites a day-of-week field into a form that the cron parser accepts. The
// parser supports neither 7 as an alias for Sunday (0) nor ranges that end on Sunday.
func normalizeWeekdays(field string) string {
	parts := strings.Split(field, ",")
	for i, part := range parts {
		span, step, stepped := strings.Cut(part, "/")
		from, to, isSpan := strings.Cut(span, "-")
		by, err := 1, error(nil)
		if stepped {
			by, err = strconv.Atoi(step)
		}
		first, last := parseWeekday(from), parseWeekday(to)
		if !isSpan {
			last = first
		}
		if isSpan && last == 0 && first > 0 {
			last = 7
		}
		if err != nil || by < 1 || first < 0 || last != 7 || first > last {
			continue
		}
		var days []string
		for day := first; day <= last; day += by {
			days = append(days, strconv.Itoa(day%7))
		}
		parts[i] = strings.Join(days, ",")
	}
	return strings.Join(parts, ",")
}

// parseWeekday converts a weekday name or number to a number from 0 to 7. It returns -1 for invalid
// input.
func parseWeekday(text string) int {
	if day := slices.Index([]string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}, strings.ToLower(text)); day >= 0 {
		return day
	}
	if day, err := strconv.Atoi(text); err == nil && day >= 0 && day <= 7 {
		return day
	}
	return -1
}

func fieldHint(i int) string {
	span := [numFields]string{"0 to 59", "0 to 23", "1 to 31", "1 to 12 or jan to dec", "0 to 7 or sun to sat (0 and 7 are Sunday)"}[i]
	return "the " + fieldNames[i] + " must be " + span + "; you can also use * (any), */5 (step), 1-5 (range) or 1,3 (list)"
}

func invalidScheduleError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}
