package routes

import (
	"cmp"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file derives the addresses and the keys of the replicas' guards.

// A KeyFunc derives a secret from the cluster's secret, a label and an epoch. Every server derives the same secret.
type KeyFunc = func(label string, epoch uint64) []byte

// GuardKey returns the key of the guard of t, the first task of a replica.
func GuardKey(derive KeyFunc, t *pb.Task) []byte { return derive("guard/"+t.JobId, t.Epoch) }

// ServedPorts returns the names of the ports to which the gateways connect.
func ServedPorts(service *pb.ServiceSpec) []string {
	return []string{cmp.Or(service.GetPort(), defaultPort), metricsPort}
}

// GuardAccess returns the access to the guard of a replica, or nil if the clients connect directly. A client
// needs no guard for a loopback address, because the port filter admits the host's own processes.
func GuardAccess(st *state.State, replica *pb.Job, derive KeyFunc) *pb.GuardAccess {
	t := rankZeroTask(st, replica)
	if t == nil || derive == nil {
		return nil
	}
	addr := namedPortAddr(st, replica, t, subjobs.GuardPort)
	if addr == "" || strings.HasPrefix(addr, "127.") || strings.HasPrefix(addr, "[::1]:") {
		return nil
	}
	return &pb.GuardAccess{Addr: addr, Key: GuardKey(derive, t)}
}
