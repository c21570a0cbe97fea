package gateway

import (
	"bytes"
	"slices"
	"strconv"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// This file handles the weight versions of services whose weights follow a job or an artifact.

const (
	// weightsHeader names the version that the replica had loaded when it received the request.
	weightsHeader = "X-Llmos-Weights-Version"
	// minWeightsHeader makes a request wait for a replica with at least the given version.
	minWeightsHeader = "X-Llmos-Min-Weights-Version"
)

// readMinWeights applies the request's minWeightsHeader.
func (ex *exchange) readMinWeights() error {
	for _, f := range ex.c.req.Fields {
		if f.Kind != http1.FieldOther || len(f.Name) != len(minWeightsHeader) || !bytes.EqualFold(f.Name, []byte(minWeightsHeader)) {
			continue
		}
		n, err := strconv.ParseInt(string(f.Value), 10, 64)
		if err != nil || n < 0 {
			return openai.InvalidRequestf("", "the header %s must be a version number, such as 12", minWeightsHeader)
		}
		if ex.route.Service.GetWeights() == nil {
			return openai.InvalidRequestf("", "the service %s has no weight versions; remove the header %s, or set service.weights", ex.route.Name, minWeightsHeader)
		}
		ex.pickReq.MinWeights = max(ex.pickReq.MinWeights, n)
	}
	return nil
}

// appendReplicasBelow appends the replicas whose weights are older than version to a copy of ids. s.mu must be held.
func (s *service) appendReplicasBelow(ids []string, version int64) []string {
	if version == 0 {
		return ids
	}
	ids = slices.Clip(ids)
	for _, e := range s.route.GetEndpoints() {
		if e.Weights.GetNumber() < version {
			ids = append(ids, e.JobId)
		}
	}
	return ids
}

// newestWeights returns the highest version that a replica has loaded. s.mu must be held.
func (s *service) newestWeights() (version int64) {
	for _, e := range s.route.GetEndpoints() {
		version = max(version, e.Weights.GetNumber())
	}
	return version
}

func (ex *exchange) appendWeightsHeader(b []byte) []byte {
	if ex.weights == nil {
		return b
	}
	return append(strconv.AppendInt(append(b, weightsHeader+": "...), ex.weights.Number, 10), "\r\n"...)
}
