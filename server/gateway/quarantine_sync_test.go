package gateway

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

var t0 = time.Unix(1_800_000_000, 0)

// fall returns a crash of the replica s seconds after t0, when the request had been running for
// requestAge milliseconds.
func fall(replica string, s, requestAge int) crash {
	return crash{replicaID: replica, at: t0.Add(time.Duration(s) * time.Second), requestAge: time.Duration(requestAge) * time.Millisecond}
}

// share delivers each gateway's crash reports to all other gateways, in order.
func share(books []quarantine) {
	apiErr := make([][]*pb.Death, len(books))
	for i := range books {
		apiErr[i] = books[i].takeReports("chat", t0)
	}
	for i := range books {
		for from := range books {
			if from != i {
				books[i].applyRemoteReports("chat", &pb.ReportTrafficResponse{Gateways: int32(len(books)), Deaths: apiErr[from]}, t0)
			}
		}
	}
}

// count checks, at each gateway, the number of crashes that are blamed on requests 1, 2 and so on.
func count(t *testing.T, books []quarantine, pickReq ...int) {
	t.Helper()
	for i := range books {
		for request, n := range pickReq {
			if got := books[i].crashCount(uint64(request+1), t0); got != n {
				t.Errorf("gateway %d counts %d deaths against request %d, not %d", i, got, request+1, n)
			}
		}
	}
}

// TestReplicaCrashesCausedByRequestAreSummedAcrossGateways checks that a request that crashed a replica is also a suspect
// on other gateways, so that retries cannot crash a third replica.
func TestReplicaCrashesCausedByRequestAreSummedAcrossGateways(t *testing.T) {
	books := make([]quarantine, 3)
	books[0].blameCrash(1, fall("a", 0, 2))
	books[1].blameCrash(2, fall("a", 0, 200))
	share(books)
	count(t, books, 1, 1)
	books[2].blameCrash(1, fall("b", 1, 2))
	share(books)
	count(t, books, quarantineCrashCount, 0)
	for i := range books {
		if apiErr := books[i].takeReports("chat", t0); len(apiErr) > 0 {
			t.Errorf("gateway %d tells again: %v", i, apiErr)
		}
	}
}

// TestRequestThatSucceedsBetweenCrashesIsNotQuarantined covers a very common request. It is in flight
// during every crash, but succeeds between crashes, so it must not be quarantined.
func TestRequestThatSucceedsBetweenCrashesIsNotQuarantined(t *testing.T) {
	books := make([]quarantine, 2)
	for i, replica := range []string{"a", "b"} {
		books[0].blameCrash(1, fall(replica, i, 2))
		share(books)
		for range successesToClear {
			books[0].recordSuccess(1)
		}
	}
	count(t, books[1:], 1)
}

func TestCrashReportsOfOtherServicesAreIgnored(t *testing.T) {
	var a, b quarantine
	a.blameCrash(1, fall("a", 0, 2))
	if b.applyRemoteReports("other", &pb.ReportTrafficResponse{Deaths: a.takeReports("chat", t0)}, t0); !b.isEmpty() {
		t.Error("somebody is suspected")
	}
}

// TestCrashIsBlamedOnRequestWithConsistentTiming makes three gateways each send a suspect request
// to two replicas that crash. Request 2 is blamed, because both crashes happened after it had run
// for about the same time.
func TestCrashIsBlamedOnRequestWithConsistentTiming(t *testing.T) {
	books := make([]quarantine, 3)
	ages := [][2]int{{250, 20}, {40, 42}, {45, 38}}
	for n, replica := range []string{"a", "b"} {
		for i := range books {
			books[i].blameCrash(uint64(i+1), fall(replica, n, ages[i][n]))
		}
		if n == 1 && books[0].verdictDelay(1, t0.Add(time.Second)) != peerVerdictTimeout {
			t.Error("it is refused before the others are heard")
		}
		share(books)
	}
	count(t, books[:2], 0, quarantineCrashCount)
	count(t, books[2:], 0, quarantineCrashCount, 1) // The third gateway's own request is almost as likely to be the cause.
	if left := books[1].verdictDelay(2, t0.Add(time.Second+peerVerdictTimeout)); left != 0 {
		t.Errorf("the hearing goes on for %v", left)
	}
}

func TestSoleGatewayQuarantinesCrashingRequestImmediately(t *testing.T) {
	var b quarantine
	b.blameCrash(1, fall("a", 0, 2))
	if b.blameCrash(1, fall("b", 0, 2)) != quarantineCrashCount || b.verdictDelay(1, t0) != 0 {
		t.Error("it is not refused at once")
	}
}
