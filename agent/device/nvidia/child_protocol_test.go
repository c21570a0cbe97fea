package nvidia

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"llmos/agent/device"
)

func FuzzFrame(f *testing.F) {
	var good bytes.Buffer
	if err := writeFrame(&good, childResponse{ID: 1, Devices: []childDevice{{UUID: "GPU-1", Name: "NVIDIA L4", MemoryBytes: 24 << 30}}}); err != nil {
		f.Fatal(err)
	}
	f.Add(good.Bytes())
	good.Reset()
	if err := writeFrame(&good, childResponse{ID: 2, Processes: []childProcessUsage{{UUID: "MIG-1", PID: 7, Bytes: 1 << 30}}, Metrics: []childMetrics{{UUID: "GPU-1", Percent: 9, Celsius: -1}}, Events: []childEvent{{UUID: "GPU-1", XID: 79, AtMS: 5}},
		Devices: []childDevice{{UUID: "MIG-1", Name: "NVIDIA H100", Parent: "GPU-2", Profile: "1g.10gb", ParentMemoryBytes: 80 << 30, MemoryBytes: 9 << 30}}}); err != nil {
		f.Fatal(err)
	}
	f.Add(good.Bytes())
	f.Add([]byte{0, 0, 0, 2, '{', '}'})
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, '{'})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		for {
			var a childResponse
			if err := readFrame(r, &a); err != nil {
				if errors.Is(err, io.EOF) && r.Len() > 0 {
					t.Fatalf("readFrame() returned EOF with %d bytes unread, want EOF only at the end of the input", r.Len())
				}
				return
			}
			if a.validate(a.ID) != nil {
				continue
			}
			seen := map[string]bool{}
			for _, d := range a.toDevices() {
				if d.Id == "" || d.Model == "" || d.MemoryBytes < 0 || seen[d.Id] {
					t.Fatalf("toDevices() returned %v, want a unique ID, a model and a nonnegative memory size", d)
				}
				seen[d.Id] = true
			}
			u := a.toUsage()
			for _, p := range u.Processes {
				if p.DeviceID == "" || p.PID < 1 || p.MemoryBytes < 0 {
					t.Fatalf("the decoded process usage is %v, want a device ID, a positive PID and nonnegative memory", p)
				}
			}
			for id, f := range u.Metrics {
				if f.UtilizationPercent < device.Unknown || f.UtilizationPercent > 100 || f.UsedBytes < device.Unknown {
					t.Fatalf("the decoded metrics of device %q are %+v, want values within their valid ranges", id, f)
				}
			}
		}
	})
}
