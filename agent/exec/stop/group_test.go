package stop

import "testing"

func TestGroupScannerSharesOnlyReadsThatHaveNotStarted(t *testing.T) {
	var s groupScanner
	var late func() groupTable
	reads := 0
	s.read = func() groupTable {
		reads++
		late = s.joinNext()
		return nil
	}
	first := s.joinNext()
	second := s.joinNext()
	first()
	second()
	if reads != 1 {
		t.Fatalf("two waiting callers caused %d reads, want 1", reads)
	}
	late()
	if reads != 2 {
		t.Error("a caller that arrived during a read got the result of that read")
	}
}
