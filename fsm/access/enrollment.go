package access

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file admits nodes that join with a reusable token.

// VersionEnrollment is the state version that added reusable join tokens and ephemeral nodes.
const VersionEnrollment = 7

const (
	maxPresetLabels     = 16
	maxPresetLabelBytes = 256     // name and value together
	maxEnrollments      = 200_000 // twice the limit on nodes

	// EnrollmentRetentionMS is how long the enrollment of an absent node is kept. The servers do
	// not renew the certificate of such a node, so the certificate expires before the record does.
	EnrollmentRetentionMS = int64(60 * 24 * 60 * 60 * 1000)
)

// checkPresets validates the presets of a new reusable token.
func checkPresets(k *pb.JoinToken) *pb.Fault {
	labels := k.Reusable.Labels
	switch {
	case k.Role != pb.MemberRole_MEMBER_ROLE_AGENT:
		return invalidFieldError("reusable", "only an agent token can be reusable")
	case len(labels) > maxPresetLabels:
		return invalidFieldError("reusable.labels", "the token has %d labels; the limit is %d", len(labels), maxPresetLabels)
	}
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		if name == "" || len(name)+len(labels[name]) > maxPresetLabelBytes {
			return invalidFieldError("reusable.labels", "invalid label %q: the name must not be empty, and the name and value together must be at most %d bytes",
				truncateText(name+"="+labels[name]), maxPresetLabelBytes)
		}
	}
	return nil
}

// enrollNode admits a node with the reusable token k. Many hosts have such a token, so the token
// neither takes over a registered node nor readmits a revoked node.
func enrollNode(txn *state.Txn, k *pb.JoinToken, c *pb.ConsumeToken) *pb.Fault {
	const hint = "start the agent with a single-use token; to create one, run: llmos token create --role agent"
	n := txn.Node(c.MemberId)
	switch {
	case len(c.KeySha256) != sha256.Size:
		return invalidFieldError("key_sha256", "the hash of the key is %d bytes long, expected %d", len(c.KeySha256), sha256.Size)
	case CheckNodeRevoked(txn.AccessPolicy(), c.MemberId, c.KeySha256) != nil:
		return deniedError(hint, "the access of node %s was revoked, and a reusable token cannot restore it", c.MemberId)
	case n != nil && !bytes.Equal(n.KeySha256, c.KeySha256):
		return deniedError(hint, "node %s is registered with a different key, and a reusable token cannot replace that key", c.MemberId)
	case txn.Enrollment(c.MemberId) == nil && txn.EnrollmentCount() >= maxEnrollments:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_LIMIT, hint, "the cluster has reached the limit of %d current and recent nodes that joined with reusable tokens", maxEnrollments)
	}
	e := &pb.Enrollment{NodeId: c.MemberId, TokenId: k.Id, Presets: k.Reusable, KeySha256: c.KeySha256}
	if n == nil {
		e.AbsentSinceMs = txn.TimeMS()
	}
	txn.PutEnrollment(e)
	return nil
}

// CheckEnrollment returns an error if the agent that has the given key must join again before it
// can register the enrolled node. e may be nil.
func CheckEnrollment(e *pb.Enrollment, key []byte) *pb.Fault {
	const hint = "restart the node's agent with --token; to create a token, run: llmos token create --role agent --reusable --ephemeral"
	switch {
	case e == nil:
		return nil
	case e.Expired:
		return fieldError(pb.ErrorKind_ERROR_KIND_DENIED, tokenField, hint, "ephemeral node %s was removed because it was unreachable for too long", e.NodeId)
	case !bytes.Equal(e.KeySha256, key):
		return fieldError(pb.ErrorKind_ERROR_KIND_DENIED, tokenField, hint, "node %s has joined again with a different key", e.NodeId)
	}
	return nil
}
