package hostcheck

import "testing"

func TestRDMAStatusNamesTheCause(t *testing.T) {
	status := loadRecordedHost(t, "h100").ReadRDMA("", nil)
	if len(status.Devices) != 8 || status.Problem != "" || status.LibraryProblem != "" {
		t.Errorf("ReadRDMA() = %+v, want 8 usable devices", status)
	}
	status = loadRecordedHost(t, "h100", "sys/class/infiniband_verbs/uverbs3/ibdev", "-", "usr/lib/*/libibverbs.so*", "-").ReadRDMA("", nil)
	if status.Problem != "/dev/infiniband has no file for mlx5_3" || status.LibraryProblem != "libibverbs is not installed" {
		t.Errorf("ReadRDMA() = %+v, want a missing file and a missing library", status)
	}
}
