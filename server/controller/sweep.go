package controller

import (
	pb "llmos/proto/llmos/v1"
)

// assignParameters adds the parameter values of a sweep's element to a.
func assignParameters(a *pb.Assignment, sweep *pb.ArraySpec) {
	for _, p := range sweep.GetParameters() {
		if a.Parameters == nil {
			a.Parameters = map[string]string{}
		}
		if int(a.ArrayIndex) < len(p.Values) {
			a.Parameters[p.Name] = p.Values[a.ArrayIndex]
		}
	}
}
