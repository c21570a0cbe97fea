package tasknet

import (
	"slices"
	"testing"
)

func TestPolicyLimitsOnlyTheUsersConfiguration(t *testing.T) {
	h := newHost("10.0.0.5", "eth0=10.0.0.5/24 eth1=10.1.0.5/24 docker0=172.17.0.1/16 eth1=fe80::5/64")
	selectable := h.SelectableAddresses()
	if want := []string{"10.0.0.5", "10.1.0.5"}; !slices.Equal(selectable, want) {
		t.Errorf("SelectableAddresses() = %q, want %q", selectable, want)
	}
	eth1 := Settings{"NCCL_SOCKET_IFNAME": "eth1"}
	if got := h.ChooseWithin(selectable[:1], nil, eth1); got.NCCLInterface != "=eth0" || got.Problem == "" {
		t.Errorf("with a blocked interface, ChooseWithin() = %+v, want eth0 and a problem", got)
	}
	if got := h.ChooseWithin(selectable, nil, eth1); got.NCCLInterface != "eth1" || got.Problem != "" {
		t.Errorf("with an allowed interface, ChooseWithin() = %+v, want eth1", got)
	}
}

func TestNamesOfPeersAreAddedOnlyIfTheySelectNothingElse(t *testing.T) {
	names := []string{"eth0", "ens5"}
	h := newHost("10.0.0.5", "eth0=10.0.0.5/24")
	if got := h.WithNamesOfPeers(h.Choose(nil, nil), names); got.NCCLInterface != "=ens5,eth0" || got.Problem != "" {
		t.Errorf("WithNamesOfPeers() = %+v, want both names", got)
	}
	h = newHost("10.0.0.5", "ens5=192.168.0.5/24 eth0=10.0.0.5/24")
	if got := h.WithNamesOfPeers(h.Choose(nil, nil), names); got.NCCLInterface != "=eth0" || got.Problem == "" {
		t.Errorf("with another network on ens5, WithNamesOfPeers() = %+v, want eth0 and a problem", got)
	}
}
