package gossip

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func joinedEvent(i int) Event {
	return Event{Kind: Joined, Member: Member{ID: fmt.Sprintf("n-%d", i)}}
}

// TestEventQueueOverflowTellsReaderToResync checks that the writer never blocks. A reader that
// falls behind must receive the earliest events, a Resync event, and then the later events in
// order.
func TestEventQueueOverflowTellsReaderToResync(t *testing.T) {
	e := newEventQueue()
	defer e.close()
	const written = 3*maxQueuedEvents + maxQueuedEvents/2
	for i := range written {
		e.push(joinedEvent(i))
	}
	last := -1
	resyncs := 0
	for last != written-1 {
		ev := <-e.out
		if ev.Kind == Resync {
			resyncs++
			continue
		}
		var i int
		if _, err := fmt.Sscanf(ev.Member.ID, "n-%d", &i); err != nil {
			t.Fatal(err)
		}
		if i <= last {
			t.Fatalf("the queue delivered event %d after event %d, want increasing order", i, last)
		}
		if i != last+1 && resyncs == 0 {
			t.Fatalf("the queue delivered event %d after event %d, want a Resync event before the gap", i, last)
		}
		last = i
	}
	// A first Resync may have left the queue before the queue overflowed again.
	if resyncs < 1 || resyncs > 2 {
		t.Fatalf("the queue delivered %d Resync events, want 1 or 2", resyncs)
	}
}

func TestEventQueueDeliversAllEventsInOrder(t *testing.T) {
	e := newEventQueue()
	defer e.close()
	for i := range 4 * maxQueuedEvents {
		e.push(joinedEvent(i))
		if got := <-e.out; got != joinedEvent(i) {
			t.Fatalf("the queue delivered %v, want event %d", got, i)
		}
	}
}

func TestMemberlistLoggerHidesDebugAndInfo(t *testing.T) {
	var out bytes.Buffer
	log := newMemberlistLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelInfo})))
	log.Printf("[DEBUG] memberlist: Stream connection from=x")
	log.Printf("[INFO] memberlist: Suspect x has failed")
	log.Printf("[WARN] memberlist: Refuting a dead message")
	log.Printf("[ERR] memberlist: Failed to send")
	got := out.String()
	if strings.Contains(got, "Stream") || strings.Contains(got, "Suspect") {
		t.Errorf("the log contains memberlist's debug or info messages, want them hidden:\n%s", got)
	}
	for _, want := range []string{`level=INFO msg="gossip: Refuting a dead message"`, `level=INFO msg="gossip: Failed to send"`} {
		if !strings.Contains(got, want) {
			t.Errorf("the log lacks the line %s:\n%s", want, got)
		}
	}
}

func TestMemberMetadataEncodingEnforcesSizeLimit(t *testing.T) {
	m := wireMeta{Cluster: "c-1", Role: 2, Name: strings.Repeat("x", 440), Addr: "10.0.0.1:7301"}
	b, err := encodeMeta(m)
	if err != nil || len(b) > MaxMetaBytes {
		t.Fatalf("encodeMeta() returned %d bytes and error %v, want at most %d bytes", len(b), err, MaxMetaBytes)
	}
	m.Name = strings.Repeat("x", 480)
	if _, err := encodeMeta(m); err == nil {
		t.Fatal("encodeMeta() with a 480-byte name succeeded, want an error")
	}
}
