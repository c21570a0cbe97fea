//go:build cgo && linux

package nvidia

import (
	"encoding/binary"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"llmos/agent/device"
	"llmos/agent/device/xid"
)

const (
	eventWaitMS        = 1000 // timeout for one wait on the NVML event set
	eventRetryInterval = time.Second
	noGPUInstance      = math.MaxUint32 // instance ID of an event that affects the whole GPU
)

// xidListener collects the XID errors of all GPUs. It runs its own goroutine, because NVML delivers
// events through a blocking call. It is safe for concurrent use.
type xidListener struct {
	lib nvml.Interface
	now func() time.Time

	mu      sync.Mutex
	events  []childEvent
	failure string        // why events cannot be received; empty while listening works
	stale   bool          // the set of GPUs has changed since the subscription
	started bool          // whether the goroutine has been started
	stop    chan struct{} // closed to stop the goroutine
	done    chan struct{}
}

func newXIDListener(lib nvml.Interface) *xidListener {
	return &xidListener{lib: lib, now: time.Now, stop: make(chan struct{}), done: make(chan struct{})}
}

// start starts the listener's goroutine if it is not already running.
func (l *xidListener) start() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.started {
		l.started = true
		go l.run()
	}
}

func (l *xidListener) requestResubscribe() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stale = true
}

// close stops the goroutine and waits for it to exit. It must be called before NVML is shut down.
func (l *xidListener) close() {
	l.mu.Lock()
	started := l.started
	l.mu.Unlock()
	if started {
		close(l.stop)
		<-l.done
	}
}

// drainEvents returns the events received since the last call.
func (l *xidListener) drainEvents() []childEvent {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := l.events
	l.events = nil
	return out
}

// lastFailure returns why events cannot be received, or "" if listening works.
func (l *xidListener) lastFailure() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failure
}

func (l *xidListener) run() {
	defer close(l.done)
	for {
		failure := l.subscribeAndWait()
		l.mu.Lock()
		l.failure, l.stale = failure, false
		l.mu.Unlock()
		delay := eventRetryInterval
		if failure == "" {
			delay = 0
		}
		select {
		case <-l.stop:
			return
		case <-time.After(delay):
		}
	}
}

// subscribeAndWait creates an NVML event set and records events until a call fails, the GPUs change
// or the listener stops. It returns a description of the failure, if any. GPUs that do not support
// XID events are skipped.
func (l *xidListener) subscribeAndWait() (failure string) {
	set, ret := safeCallValue(l.lib.EventSetCreate)
	if ret != nvml.SUCCESS {
		return l.tolerateUnsupported(fmt.Sprintf("cannot create an NVML event set: %s", nvml.ErrorString(ret)), ret)
	}
	defer safeCall(set.Free)
	count, ret := safeCallValue(l.lib.DeviceGetCount)
	if ret != nvml.SUCCESS {
		return fmt.Sprintf("cannot count the GPUs: %s", nvml.ErrorString(ret))
	}
	registered := 0
	for i := range min(count, device.MaxDevices) {
		gpu, ret := safeCallValue(func() (nvml.Device, nvml.Return) { return l.lib.DeviceGetHandleByIndex(i) })
		if ret != nvml.SUCCESS {
			continue // Probe reports this GPU's failure
		}
		if safeCall(func() nvml.Return { return gpu.RegisterEvents(nvml.EventTypeXidCriticalError, set) }) == nvml.SUCCESS {
			registered++
		}
	}
	for !l.shouldUnsubscribe() {
		if registered == 0 {
			return l.tolerateUnsupported("", nvml.ERROR_NOT_SUPPORTED)
		}
		e, ret := safeCallValue(func() (nvml.EventData, nvml.Return) { return set.Wait(eventWaitMS) })
		switch ret {
		case nvml.SUCCESS:
			l.recordEvent(e)
		case nvml.ERROR_TIMEOUT:
		default:
			return fmt.Sprintf("cannot wait for NVML events: %s", nvml.ErrorString(ret))
		}
		l.clearFailure()
	}
	return ""
}

// tolerateUnsupported returns failure unless ret means that the driver does not support events. In
// that case it waits for eventRetryInterval and returns "".
func (l *xidListener) tolerateUnsupported(failure string, ret nvml.Return) string {
	if ret != nvml.ERROR_NOT_SUPPORTED && ret != nvml.ERROR_FUNCTION_NOT_FOUND {
		return failure
	}
	l.clearFailure()
	select {
	case <-l.stop:
	case <-time.After(eventRetryInterval):
	}
	return ""
}

// shouldUnsubscribe reports whether the event set is outdated or the listener is stopping.
func (l *xidListener) shouldUnsubscribe() bool {
	select {
	case <-l.stop:
		return true
	default:
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.stale
}

func (l *xidListener) clearFailure() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failure = ""
}

func (l *xidListener) recordEvent(e nvml.EventData) {
	if e.EventType != nvml.EventTypeXidCriticalError || e.EventData > math.MaxUint32 {
		return
	}
	uuid, recovery := "", xid.RecoveryUnknown
	if e.Device != nil {
		if xid.FollowsRecovery(uint32(e.EventData)) {
			recovery = recoveryAction(e.Device)
		}
		uuid, _ = safeCallValue(e.Device.GetUUID)
		if e.GpuInstanceId != noGPUInstance {
			if slice := migDeviceUUID(e.Device, e.GpuInstanceId); slice != "" {
				uuid = slice
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.events) < device.MaxEvents {
		l.events = append(l.events, childEvent{UUID: uuid, XID: uint32(e.EventData), Recovery: recovery, AtMS: l.now().UnixMilli()})
	}
}

// recoveryAction returns the driver's current recovery action for the GPU. The driver can set the
// action shortly after it reports an error, and then reports the change as XID 154.
func recoveryAction(gpu nvml.Device) xid.Recovery {
	values := []nvml.FieldValue{{FieldId: nvml.FI_DEV_GET_GPU_RECOVERY_ACTION}}
	ret := safeCall(func() nvml.Return { return gpu.GetFieldValues(values) })
	if ret != nvml.SUCCESS || nvml.Return(values[0].NvmlReturn) != nvml.SUCCESS {
		return xid.RecoveryUnknown
	}
	return xid.RecoveryNone + xid.Recovery(binary.NativeEndian.Uint32(values[0].Value[:]))
}

// migDeviceUUID returns the UUID of the only MIG device in a GPU instance, or "" if the instance
// does not have exactly one device.
func migDeviceUUID(gpu nvml.Device, instance uint32) string {
	if !inMIGMode(gpu) {
		return ""
	}
	handles, err := migHandles(gpu)
	if err != nil {
		return ""
	}
	found := ""
	for _, h := range handles {
		if id, ret := safeCallValue(h.GetGpuInstanceId); ret != nvml.SUCCESS || id != int(instance) {
			continue
		}
		uuid, ret := safeCallValue(h.GetUUID)
		if ret != nvml.SUCCESS || found != "" {
			return ""
		}
		found = uuid
	}
	return found
}
