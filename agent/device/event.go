package device

import (
	"context"
	"errors"
	"time"

	"llmos/agent/device/xid"
)

// MaxEvents is the maximum number of events that one Events call returns. Newer events beyond the
// limit are dropped, because the first errors are the most informative.
const MaxEvents = 256

// XIDEvent is an XID error that the driver reported for a device.
type XIDEvent struct {
	DeviceID string // ID of the device, or of the parent GPU of MIG slices; empty if unknown
	XID      uint32
	Recovery xid.Recovery // the GPU's recovery action, for codes that follow it
	At       time.Time    // time when the event was received
}

// eventSource is a Prober that also receives error events for its devices.
type eventSource interface {
	Prober
	// Events returns the events received since the last call, oldest first, without waiting for new
	// events. An error means that events may have been missed. Events may be called concurrently
	// with Probe.
	Events(ctx context.Context) ([]XIDEvent, error)
}

// CollectEvents returns the new events from every prober that reports events. If some probers fail,
// it returns their errors along with the events from the rest.
func CollectEvents(ctx context.Context, probers []Prober) ([]XIDEvent, error) {
	var all []XIDEvent
	var errs []error
	for _, p := range probers {
		h, ok := p.(eventSource)
		if !ok {
			continue
		}
		events, err := h.Events(ctx)
		if err != nil {
			errs = append(errs, err)
		}
		all = append(all, events...)
	}
	return all, errors.Join(errs...)
}
