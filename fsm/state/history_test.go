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
				t.Fatalf("list %d has %d where %d is due", n, *v, next)
			}
			next--
		}
		if has := n - 1 - next; has < min(n, minHistoryLen) || has > 2*minHistoryLen {
			t.Errorf("list %d has %d", n, has)
		}
	}
}
