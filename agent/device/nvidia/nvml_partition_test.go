//go:build cgo && linux

package nvidia

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/dgxa100"
	"github.com/NVIDIA/go-nvml/pkg/nvml/mock/server"
)

// shapes is a mock GPU server whose GPU 0 the test partitions into MIG slices.
type shapes struct {
	t   *testing.T
	lib *server.Server
	gpu *server.Device
}

func newShapes(t *testing.T) *shapes {
	t.Helper()
	s := &shapes{t: t, lib: dgxa100.New()}
	s.gpu = s.lib.Devices[0].(*server.Device)
	return s
}

// order sends a partition request through the NVML child protocol, and returns the error text from
// the response.
func (s *shapes) order(profiles ...string) string {
	s.t.Helper()
	uuid, _ := s.gpu.GetUUID()
	var in, out bytes.Buffer
	if err := writeFrame(&in, childRequest{ID: 1, Partition: &partitionRequest{UUID: uuid, Profiles: profiles}}); err != nil {
		s.t.Fatal(err)
	}
	if code := serveNVML(&in, &out, s.lib, s.t.TempDir()); code != 0 {
		s.t.Fatalf("exit code %d", code)
	}
	var a childResponse
	if err := readFrame(&out, &a); err != nil {
		s.t.Fatal(err)
	}
	return a.Error
}

// shape describes the GPU's current MIG slices, each by the number of GPU parts that it occupies.
func (s *shapes) shape() string {
	var out []string
	for gi := range s.gpu.GpuInstances {
		computes := len(gi.ComputeInstances)
		out = append(out, fmt.Sprintf("%d:%d", s.gpu.Config.MIGProfiles.GpuInstanceProfiles[int(gi.Info.ProfileId)].SliceCount, computes))
	}
	slices.Sort(out)
	return fmt.Sprintf("mig=%d %s", s.gpu.MigMode, strings.Join(out, " "))
}

func TestPartitioningGPUCreatesRequestedMIGSlices(t *testing.T) {
	s := newShapes(t)
	for _, c := range []struct {
		profiles []string
		fault    string
		shape    string
	}{
		{[]string{"1g.5gb", "3g.20gb", "1g.5gb"}, "", "mig=1 1:1 1:1 3:1"},
		{[]string{"9g.5gb"}, `the GPU has no MIG profile "9g.5gb"; the available profiles are 1g.5gb, `, "mig=1 1:1 1:1 3:1"},
		{[]string{"7g.40gb", "1g.5gb"}, "the MIG profiles need 8 compute slices, but the GPU has only 7", "mig=1 1:1 1:1 3:1"},
		{[]string{"7g.40gb", "7g.40gb"}, "2 MIG slices of profile 7g.40gb do not fit on the GPU; the limit is 1", "mig=1 1:1 1:1 3:1"},
		{[]string{"3g.20gb", "3g.20gb", "1g.5gb"}, "the MIG profiles 3g.20gb, 3g.20gb, 1g.5gb do not fit on the GPU together", "mig=1 1:1 1:1 3:1"},
		{[]string{"4g.20gb", "2g.10gb", "1g.5gb"}, "", "mig=1 1:1 2:1 4:1"},
		{[]string{"7g.40gb"}, "", "mig=1 7:1"},
		{nil, "", "mig=0 "},
		{[]string{"3g.20gb", "3g.20gb", "1g.5gb"}, "do not fit on the GPU together", "mig=0 "},
		{nil, "", "mig=0 "},
	} {
		failure := s.order(c.profiles...)
		if (failure == "") != (c.fault == "") || !strings.Contains(failure, c.fault) || s.shape() != c.shape {
			t.Errorf("%v: %q and %s, want %q and %s", c.profiles, failure, s.shape(), c.fault, c.shape)
		}
	}
}

func TestPartitioningGPUReportsMIGFailures(t *testing.T) {
	s := newShapes(t)
	s.gpu.SetMigModeFunc = func(int) (nvml.Return, nvml.Return) { return nvml.ERROR_RESET_REQUIRED, nvml.SUCCESS }
	if failure := s.order("7g.40gb"); !strings.Contains(failure, "takes effect only after a GPU reset") || s.shape() != "mig=0 " {
		t.Errorf("%q, %s", failure, s.shape())
	}
	s = newShapes(t)
	if failure := s.order("3g.20gb"); failure != "" {
		t.Fatal(failure)
	}
	for gi := range s.gpu.GpuInstances {
		for ci := range gi.ComputeInstances {
			ci.DestroyFunc = func() nvml.Return { return nvml.ERROR_IN_USE }
		}
	}
	if failure := s.order("7g.40gb"); !strings.Contains(failure, "cannot destroy a compute instance in a MIG slice of profile 3g.20gb: ") || s.shape() != "mig=1 3:1" {
		t.Errorf("%q, %s", failure, s.shape())
	}
	var in, out bytes.Buffer
	if err := writeFrame(&in, childRequest{ID: 1, Partition: &partitionRequest{UUID: "GPU-none"}}); err != nil {
		t.Fatal(err)
	}
	serveNVML(&in, &out, s.lib, t.TempDir())
	var a childResponse
	if err := readFrame(&out, &a); err != nil || !strings.Contains(a.Error, "find GPU GPU-none") {
		t.Errorf("%+v, %v", a, err)
	}
}
