package state

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestAdapterNamesStayWithinLimits(t *testing.T) {
	for length, want := range map[int]int{8: MaxAdapterNames, MaxAdapterNameBytes: maxTotalAdapterNameBytes / MaxAdapterNameBytes, MaxAdapterNameBytes + 1: 0} {
		change := &pb.ChangeAdapterNames{}
		for i := range MaxAdapterNames + 1 {
			change.Add = append(change.Add, fmt.Sprintf("%0*d", length, i))
		}
		names, _ := AdapterNamesAfter(nil, change, 1)
		if len(names) != want {
			t.Errorf("AdapterNamesAfter returns %d names of %d bytes, want %d", len(names), length, want)
		}
		if _, changed := AdapterNamesAfter(names, change, 2); changed {
			t.Errorf("AdapterNamesAfter reports a change for repeated names of %d bytes, want none", length)
		}
	}
}
