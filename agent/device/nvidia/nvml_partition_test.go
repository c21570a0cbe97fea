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

// mockMIGServer is a mock GPU server whose GPU 0 the test partitions into MIG slices.
type mockMIGServer struct {
	t   *testing.T
	lib *server.Server
	gpu *server.Device
}

func newMockMIGServer(t *testing.T) *mockMIGServer {
	t.Helper()
	s := &mockMIGServer{t: t, lib: dgxa100.New()}
	s.gpu = s.lib.Devices[0].(*server.Device)
	return s
}

// requestMIGPartition sends a partition request through the NVML child protocol, and returns the error
// text from the response.
func (s *mockMIGServer) requestMIGPartition(profiles ...string) (errorText string) {
	s.t.Helper()
	uuid, _ := s.gpu.GetUUID()
	var in, out bytes.Buffer
	if err := writeFrame(&in, childRequest{ID: 1, Partition: &partitionRequest{UUID: uuid, Profiles: profiles}}); err != nil {
		s.t.Fatal(err)
	}
	if code := serveNVML(&in, &out, s.lib, s.t.TempDir()); code != 0 {
		s.t.Fatalf("serveNVML() returned the exit code %d, want 0", code)
	}
	var a childResponse
	if err := readFrame(&out, &a); err != nil {
		s.t.Fatal(err)
	}
	return a.Error
}

// describeLayout describes the GPU's current MIG slices, each by the number of GPU parts that it
// occupies.
func (s *mockMIGServer) describeLayout() string {
	var out []string
	for gi := range s.gpu.GpuInstances {
		computes := len(gi.ComputeInstances)
		out = append(out, fmt.Sprintf("%d:%d", s.gpu.Config.MIGProfiles.GpuInstanceProfiles[int(gi.Info.ProfileId)].SliceCount, computes))
	}
	slices.Sort(out)
	return fmt.Sprintf("mig=%d %s", s.gpu.MigMode, strings.Join(out, " "))
}

func TestPartitioningGPUCreatesRequestedMIGSlices(t *testing.T) {
	s := newMockMIGServer(t)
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
		failure := s.requestMIGPartition(c.profiles...)
		if (failure == "") != (c.fault == "") || !strings.Contains(failure, c.fault) || s.describeLayout() != c.shape {
			t.Errorf("partitioning into %v returned the error %q and the layout %q, want %q and %q",
				c.profiles, failure, s.describeLayout(), c.fault, c.shape)
		}
	}
}

func TestPartitioningGPUReportsMIGFailures(t *testing.T) {
	s := newMockMIGServer(t)
	s.gpu.SetMigModeFunc = func(int) (nvml.Return, nvml.Return) { return nvml.ERROR_RESET_REQUIRED, nvml.SUCCESS }
	if failure := s.requestMIGPartition("7g.40gb"); !strings.Contains(failure, "takes effect only after a GPU reset") || s.describeLayout() != "mig=0 " {
		t.Errorf("partitioning returned the error %q and the layout %q, want an error about a GPU reset and MIG still off",
			failure, s.describeLayout())
	}
	s = newMockMIGServer(t)
	if failure := s.requestMIGPartition("3g.20gb"); failure != "" {
		t.Fatalf("partitioning into 3g.20gb returned the error %q, want success", failure)
	}
	for gi := range s.gpu.GpuInstances {
		for ci := range gi.ComputeInstances {
			ci.DestroyFunc = func() nvml.Return { return nvml.ERROR_IN_USE }
		}
	}
	if failure := s.requestMIGPartition("7g.40gb"); !strings.Contains(failure, "cannot destroy a compute instance in a MIG slice of profile 3g.20gb: ") || s.describeLayout() != "mig=1 3:1" {
		t.Errorf("partitioning a busy GPU returned the error %q and the layout %q, want \"cannot destroy a compute instance\" and no change",
			failure, s.describeLayout())
	}
	var in, out bytes.Buffer
	if err := writeFrame(&in, childRequest{ID: 1, Partition: &partitionRequest{UUID: "GPU-none"}}); err != nil {
		t.Fatal(err)
	}
	serveNVML(&in, &out, s.lib, t.TempDir())
	var a childResponse
	if err := readFrame(&out, &a); err != nil || !strings.Contains(a.Error, "find GPU GPU-none") {
		t.Errorf("the response for an unknown GPU is %+v, %v; want the error \"find GPU GPU-none\"", a, err)
	}
}
