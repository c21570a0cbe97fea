package cron

import (
	"archive/zip"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"
)

// allDays makes the tests check every day of every year in each time zone, which takes minutes. By
// default they check only the days around one example of each kind of clock transition.
var allDays = os.Getenv("LLMOS_ALL_DAYS") != ""

const (
	firstYear, lastYear = 2000, 2040
	day                 = 24 * time.Hour
)

// zoneTransition is one transition of a time zone's UTC offset.
type zoneTransition struct {
	zone *time.Location
	at   time.Time
}

// zoneTransitions returns the zone's transitions from firstYear to lastYear.
func zoneTransitions(zone *time.Location) (all []zoneTransition) {
	until := time.Date(lastYear+1, 1, 1, 0, 0, 0, 0, time.UTC)
	for at := time.Date(firstYear, 1, 1, 0, 0, 0, 0, time.UTC); at.Before(until); at = at.Add(day) {
		_, offset := at.In(zone).Zone()
		if _, then := at.Add(day).In(zone).Zone(); then != offset {
			all = append(all, zoneTransition{zone, at.Add(time.Duration(sort.Search(86400, func(seconds int) bool {
				_, now := at.Add(time.Duration(seconds) * time.Second).In(zone).Zone()
				return now != offset
			})) * time.Second).In(zone)})
		}
	}
	return all
}

// wallClock returns the wall-clock time of t as a UTC time.
func wallClock(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), time.UTC)
}

// kindKey returns a key that is equal for transitions that differ only in their date.
func (c zoneTransition) kindKey() string {
	before, after := wallClock(c.at.Add(-time.Second)).Add(time.Second), wallClock(c.at)
	return before.Format("15:04:05 ") + after.Sub(before).String()
}

// TestCronRunsOncePerDayInEveryTimeZone checks that a cron job runs exactly once on each scheduled
// day, across every kind of clock transition. If a zone skipped a day, the run happens on the next
// day.
func TestCronRunsOncePerDayInEveryTimeZone(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	seen := map[string]bool{}
	for _, name := range TimeZoneNames() {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range zoneTransitions(zone) {
			if seen[c.kindKey()] {
				continue
			}
			seen[c.kindKey()] = true
			days := localDatesBetween(c.at.Add(-3*day), c.at.Add(3*day))
			before, after := wallClock(c.at.Add(-time.Second)).Add(time.Second), wallClock(c.at)
			for _, w := range []time.Time{before, after, before.Add(after.Sub(before) / 2), before.Add(-time.Minute), after.Add(time.Minute), before.Truncate(day), before.Truncate(day).Add(-time.Minute)} {
				checkRunsOncePerDay(t, c, days, w, "* * *", func(time.Time) bool { return true })
				checkRunsOncePerDay(t, c, days, w, fmt.Sprintf("* * %d", w.Weekday()), func(d time.Time) bool { return d.Weekday() == w.Weekday() })
				checkRunsOncePerDay(t, c, days, w, fmt.Sprintf("%d * *", w.Day()), func(d time.Time) bool { return d.Day() == w.Day() })
			}
			for _, schedule := range []string{"*/15 * * * *", "0 * * * *", "0 */6 * * *", "30 1,2,23 * * *", "*/20 0-4 * * *"} {
				checkRunsMatchWallClock(t, c, schedule)
			}
		}
		if allDays {
			from, to := time.Date(firstYear, 1, 1, 0, 0, 0, 0, zone), time.Date(lastYear+1, 1, 1, 0, 0, 0, 0, zone)
			days := localDatesBetween(from, to)
			for _, w := range []time.Duration{0, 150 * time.Minute, 23*time.Hour + 30*time.Minute} {
				checkRunsOncePerDay(t, zoneTransition{zone, from}, days, wallClock(from).Add(w), "* * *", func(time.Time) bool { return true })
			}
		}
	}
	if len(seen) < 20 {
		t.Errorf("the test found %d kinds of clock transitions, want at least 20: %v", len(seen), seen)
	}
}

// localDatesBetween returns the local dates between two times, without the partial first and last
// days.
func localDatesBetween(from, to time.Time) []time.Time {
	var days []time.Time
	for at := from; at.Before(to); at = at.Add(15 * time.Minute) {
		if d := wallClock(at).Truncate(day); !slices.Contains(days[max(0, len(days)-2):], d) {
			days = append(days, d)
		}
	}
	return days[1 : len(days)-1]
}

// checkRunsOncePerDay checks that a schedule for one time of day fires once on each matching day in
// days.
func checkRunsOncePerDay(t *testing.T, c zoneTransition, days []time.Time, wall time.Time, rest string, named func(time.Time) bool) {
	t.Helper()
	var want, got []string
	for d := days[0]; !d.After(days[len(days)-1]); d = d.Add(day) {
		runs := d
		if _, there := slices.BinarySearchFunc(days, d, time.Time.Compare); !there {
			runs = d.Add(day)
		}
		if text := runs.Format(time.DateOnly); named(d) && (len(want) == 0 || want[len(want)-1] != text) {
			want = append(want, text)
		}
	}
	schedule := fmt.Sprintf("%d %d %s", wall.Minute(), wall.Hour(), rest)
	s := mustParseSchedule(t, schedule, c.zone.String())
	for at := s.Next(c.at.Add(-5 * day)); !at.IsZero(); at = s.Next(at) {
		d := wallClock(at.In(c.zone)).Truncate(day)
		if d.After(days[len(days)-1]) {
			break
		}
		if !d.Before(days[0]) {
			got = append(got, d.Format(time.DateOnly))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("zone %s, transition at %s: schedule %q runs on %v, want %v", c.zone, c.at, schedule, got, want)
	}
}

// checkRunsMatchWallClock checks a schedule minute by minute over two days. A run must start
// whenever the wall clock matches the schedule. A repeated time fires twice only for an hourly
// schedule, and the only extra runs replace times that the clock skipped.
func checkRunsMatchWallClock(t *testing.T, c zoneTransition, schedule string) {
	t.Helper()
	s := mustParseSchedule(t, schedule, c.zone.String())
	due := func(w time.Time) bool { return s.fields.Next(w.Add(-time.Second)).Equal(w) }
	instants := map[time.Time]bool{}
	before, after := wallClock(c.at.Add(-time.Second)).Add(time.Second), wallClock(c.at)
	next := s.Next(c.at.Add(-day - time.Second))
	for at := c.at.Add(-day); at.Before(c.at.Add(day)); at = at.Add(time.Minute) {
		w := wallClock(at)
		want := due(w) && (s.hourly || !instants[w])
		instants[w] = true
		leaped := !at.Before(c.at) && w.Before(after.Add(after.Sub(before))) || at.Before(c.at) && !w.Before(before.Add(before.Sub(after)))
		if runs := next.Equal(at); runs != want && !(runs && leaped) {
			t.Errorf("zone %s, transition at %s: schedule %q runs at %s = %v, want %v", c.zone, c.at, schedule, at, runs, want)
			return
		}
		if !next.After(at) {
			next = s.Next(at)
		}
	}
}

// TestTimeZoneNamesMatchGoDatabase compares zones.txt with the time zone database that Go embeds in
// the binary.
func TestTimeZoneNamesMatchGoDatabase(t *testing.T) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	database, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib", "time", "zoneinfo.zip"))
	if err != nil {
		t.Fatal(err)
	}
	defer database.Close()
	var want []string
	for _, f := range database.File {
		if !strings.HasSuffix(f.Name, "/") && f.Name != "Factory" {
			want = append(want, f.Name)
		}
	}
	slices.Sort(want)
	if !slices.Equal(TimeZoneNames(), want) {
		t.Errorf("zones.txt (%d names) differs from Go's time zone database (%d names); replace its content with:\n%s", len(TimeZoneNames()), len(want), strings.Join(want, "\n"))
	}
}
