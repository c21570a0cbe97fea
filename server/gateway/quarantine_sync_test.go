package gateway

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
)

var t0 = time.Unix(1_800_000_000, 0)

// newCrash returns a crash of the replica s seconds after t0.
func newCrash(replica string, s int) crash {
	return crash{replicaID: replica, at: t0.Add(time.Duration(s) * time.Second)}
}

// exchangeCrashReports delivers each gateway's crash reports to all other gateways, in order.
func exchangeCrashReports(quarantines []quarantine) {
	reports := make([][]*pb.Death, len(quarantines))
	for i := range quarantines {
		reports[i] = quarantines[i].takeReports("chat", t0)
	}
	for i := range quarantines {
		for from := range quarantines {
			if from != i {
				quarantines[i].applyRemoteReports("chat", &pb.ReportTrafficResponse{Gateways: int32(len(quarantines)), Deaths: reports[from]}, t0)
			}
		}
	}
}

// checkCrashCounts checks, at each gateway, the number of crashes that are blamed on requests 1, 2
// and so on.
func checkCrashCounts(t *testing.T, quarantines []quarantine, want ...int) {
	t.Helper()
	for i := range quarantines {
		for request, n := range want {
			if got := quarantines[i].crashCount(uint64(request+1), t0); got != n {
				t.Errorf("gateway %d: crashCount() = %d for request %d, want %d", i, got, request+1, n)
			}
		}
	}
}

// TestReplicaCrashesCausedByRequestAreSummedAcrossGateways checks that a request that crashed a
// replica is also a suspect on other gateways, so that retries cannot crash a third replica.
func TestReplicaCrashesCausedByRequestAreSummedAcrossGateways(t *testing.T) {
	quarantines := make([]quarantine, 3)
	quarantines[0].blameCrash(1, newCrash("a", 0))
	quarantines[1].blameCrash(2, newCrash("a", 0))
	exchangeCrashReports(quarantines)
	checkCrashCounts(t, quarantines, 1, 1)
	quarantines[2].blameCrash(1, newCrash("b", 1))
	exchangeCrashReports(quarantines)
	checkCrashCounts(t, quarantines, quarantineCrashCount, 0)
	for i := range quarantines {
		if reports := quarantines[i].takeReports("chat", t0); len(reports) > 0 {
			t.Errorf("gateway %d: a second takeReports() = %v, want no reports", i, reports)
		}
	}
}

// TestRequestThatSucceedsBetweenCrashesIsNotQuarantined covers a very common request. It is in
// flight during every crash, but succeeds between crashes, so it must not be quarantined.
func TestRequestThatSucceedsBetweenCrashesIsNotQuarantined(t *testing.T) {
	quarantines := make([]quarantine, 2)
	for i, replica := range []string{"a", "b"} {
		quarantines[0].blameCrash(1, newCrash(replica, i))
		exchangeCrashReports(quarantines)
		for range successesToClear {
			quarantines[0].recordSuccess(1)
		}
	}
	checkCrashCounts(t, quarantines[1:], 1)
}

func TestCrashReportsOfOtherServicesAreIgnored(t *testing.T) {
	var a, b quarantine
	a.blameCrash(1, newCrash("a", 0))
	if b.applyRemoteReports("other", &pb.ReportTrafficResponse{Deaths: a.takeReports("chat", t0)}, t0); !b.isEmpty() {
		t.Error("isEmpty() = false after crash reports for another service, want true")
	}
}

// TestSharedSecondCrashQuarantinesNoRequest makes three gateways each send a suspect to the same two
// replicas. Only a third crash shows which request is harmful.
func TestSharedSecondCrashQuarantinesNoRequest(t *testing.T) {
	quarantines := make([]quarantine, 3)
	for n, replica := range []string{"a", "b"} {
		for i := range quarantines {
			quarantines[i].blameCrash(uint64(i+1), newCrash(replica, n))
		}
		if n == 1 && quarantines[0].verdictDelay(1, t0.Add(time.Second)) != peerVerdictTimeout {
			t.Error("verdictDelay() after the second crash is not peerVerdictTimeout, want the gateway to wait for its peers' reports")
		}
		exchangeCrashReports(quarantines)
	}
	checkCrashCounts(t, quarantines, 1, 1, 1)
	quarantines[0].recordSuccess(1)
	checkCrashCounts(t, quarantines, 1, 1, 1)
	quarantines[0].blameCrash(1, newCrash("c", 2))
	exchangeCrashReports(quarantines)
	checkCrashCounts(t, quarantines, disputedCrashCount, 0, 0)
}

func TestSoleGatewayQuarantinesCrashingRequestImmediately(t *testing.T) {
	var b quarantine
	b.blameCrash(1, newCrash("a", 0))
	if b.blameCrash(1, newCrash("b", 0)) != quarantineCrashCount || b.verdictDelay(1, t0) != 0 {
		t.Error("a gateway without peers did not quarantine the request after its second crash, want quarantineCrashCount crashes and no verdict delay")
	}
}
