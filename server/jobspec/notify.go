package jobspec

import (
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file parses, validates and formats subscriptions to notifications. The state machine checks
// that a job's destination exists.

// notifyEventNames lists the names of the values of pb.NotifyEvent, starting at 1.
var notifyEventNames = []string{"finished", "failed", "preempted", "stalled", "diverged", "unhealthy", "idle", "crashing"}

// poolFailedEventName is the name of NOTIFY_EVENT_POOL_FAILED.
const poolFailedEventName = "pool-failed"

const jobEventsHint = "use finished, failed, preempted, stalled, diverged, idle or crashing"

// ParseNotifyEvents parses the names of events.
func ParseNotifyEvents(names []string) ([]pb.NotifyEvent, error) {
	var events []pb.NotifyEvent
	for _, name := range names {
		event := pb.NotifyEvent(slices.Index(notifyEventNames, name) + 1)
		if name == poolFailedEventName {
			event = pb.NotifyEvent_NOTIFY_EVENT_POOL_FAILED
		}
		if event == pb.NotifyEvent_NOTIFY_EVENT_UNSPECIFIED {
			return nil, invalidf("unknown event %s", fault.Quoted(name)).Hint(jobEventsHint + " for jobs, or unhealthy for nodes")
		}
		if !slices.Contains(events, event) {
			events = append(events, event)
		}
	}
	return events, nil
}

// FormatNotifyEvents returns the names of events.
func FormatNotifyEvents(events []pb.NotifyEvent) (names []string) {
	for _, event := range events {
		name := enumWord(event, notifyEventNames...)
		if event == pb.NotifyEvent_NOTIFY_EVENT_POOL_FAILED {
			name = poolFailedEventName
		}
		names = append(names, name)
	}
	return names
}

// ParseNotify parses the command-line form DESTINATION[:EVENT,...], such as team:failed,stalled.
// It returns nil for an empty text, which removes the subscription of a job file or an earlier job.
func ParseNotify(text string) (*pb.JobNotify, error) {
	if text == "" {
		return nil, nil
	}
	destination, list, hasEvents := strings.Cut(text, ":")
	if !hasEvents {
		return &pb.JobNotify{Destination: destination}, nil
	}
	if strings.HasPrefix(list, "//") { // a URL is a secret, so the error must not quote it
		return nil, invalidf("expected the name of a destination, not a URL").Hint("to create a destination, run: llmos notify add NAME < FILE")
	}
	events, err := ParseNotifyEvents(strings.Split(list, ","))
	if err != nil {
		return nil, err
	}
	return &pb.JobNotify{Destination: destination, Events: events}, nil
}

func (d *decoder) decodeNotify(n *yamlNode, field string, s *pb.JobSpec) {
	s.Notify = &pb.JobNotify{}
	if n.kind != kindMapping {
		d.stringReader(&s.Notify.Destination)(n, field)
		return
	}
	d.decodeMapping(n, field+".", []fieldRule{
		{"destination", d.stringReader(&s.Notify.Destination)},
		{"events", func(n *yamlNode, field string) {
			var names []string
			d.stringOrListReader(&names)(n, field)
			events, err := ParseNotifyEvents(names)
			if err != nil {
				d.addParseError(n, field, err)
			}
			s.Notify.Events = events
		}},
	})
}

func (vl *validator) checkNotify(n *pb.JobNotify) {
	if n == nil {
		return
	}
	if len(n.Destination) > maxSecretNameBytes || !secretPattern().MatchString(n.Destination) {
		vl.addErrorf("notify", "expected the name of a notification destination").Hint("to list your destinations, run: llmos notify ls")
	}
	isOtherEvent := func(e pb.NotifyEvent) bool {
		return e < pb.NotifyEvent_NOTIFY_EVENT_FINISHED || e > pb.NotifyEvent_NOTIFY_EVENT_CRASHING || e == pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY
	}
	if slices.ContainsFunc(n.Events, isOtherEvent) {
		vl.addErrorf("notify.events", "a job can subscribe only to the events of jobs").Hint(jobEventsHint)
	}
}

func notifyFields(n *pb.JobNotify) (m yamlMapping) {
	m.text("destination", n.GetDestination())
	m.list("events", FormatNotifyEvents(n.GetEvents()))
	return m
}
