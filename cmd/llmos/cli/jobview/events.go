package jobview

import (
	"unicode/utf8"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// ShowEvents prints a blank line and then the events of a node or the cluster, oldest first.
// Messages are never truncated.
func ShowEvents(a *clibase.App, events []*pb.Event) {
	if len(events) == 0 {
		return
	}
	times, timeWidth, kindWidth := make([]string, len(events)), 0, 0
	for i, e := range events {
		times[i] = a.FormatLocalTime(e.TimeMs)
		timeWidth, kindWidth = max(timeWidth, utf8.RuneCountInString(times[i])), max(kindWidth, utf8.RuneCountInString(e.Kind))
	}
	a.Printf("\n")
	for i, e := range events {
		a.Printf("%-*s  %-*s  %s\n", timeWidth, times[i], kindWidth, e.Kind, clibase.SanitizeLine(e.Message))
	}
}
