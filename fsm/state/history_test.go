package state

import "testing"

// TestHistoryKeepsNewestItemsInOrder also checks that adding an item does not change earlier
// versions of the history.
func TestHistoryKeepsNewestItemsInOrder(t *testing.T) {
	lists := make([]history[int], 1, 5*minHistoryLen)
	for i := range 5*minHistoryLen - 1 {
		lists = append(lists, lists[i].add(i))
	}
	for n, list := range lists { // list n was built by adding the values 0 to n-1
		next := n - 1
		for v := range list.newestFirst() {
			if *v != next {
				t.Fatalf("newestFirst() after %d items yielded %d, want %d", n, *v, next)
			}
			next--
		}
		if has := n - 1 - next; has < min(n, minHistoryLen) || has > 2*minHistoryLen {
			t.Errorf("the history after %d items retains %d, want %d to %d", n, has, min(n, minHistoryLen), 2*minHistoryLen)
		}
	}
}
