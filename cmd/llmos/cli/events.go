package cli

import (
	"unicode/utf8"

	pb "llmos/proto/llmos/v1"
)

// showEvents prints a blank line and then the events of a node or the cluster, oldest first.
// Messages are never truncated.
func showEvents(a *app, events []*pb.Event) {
	if len(events) == 0 {
		return
	}
	times, timeWidth, kindWidth := make([]string, len(events)), 0, 0
	for i, e := range events {
		times[i] = a.formatLocalTime(e.TimeMs)
		timeWidth, kindWidth = max(timeWidth, utf8.RuneCountInString(times[i])), max(kindWidth, utf8.RuneCountInString(e.Kind))
	}
	a.printf("\n")
	for i, e := range events {
		a.printf("%-*s  %-*s  %s\n", timeWidth, times[i], kindWidth, e.Kind, sanitizeLine(e.Message))
	}
}
