package access

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

const maxRevokedNodes = 1000

// tokenField is the Fault.Field value that marks an error as requiring a new join token.
const tokenField = "token"

// CheckNodeRevoked returns an error if the node is revoked, unless the node has since rejoined with
// key.
func CheckNodeRevoked(policy *pb.AccessPolicy, node string, key []byte) *pb.Fault {
	at := slices.IndexFunc(policy.GetShutNodes(), func(n *pb.ShutNode) bool { return n.Id == node })
	if at < 0 || isReadmittedKey(policy.ShutNodes[at].KeySha256, key) {
		return nil
	}
	return nodeRevokedError(node)
}

// isReadmittedKey reports whether key matches known, the key with which a revoked node rejoined. An
// empty key matches, because a call forwarded by another server carries no key and was already
// checked there.
func isReadmittedKey(known, key []byte) bool {
	return len(known) > 0 && (len(key) == 0 || bytes.Equal(known, key))
}

func nodeRevokedError(node string) *pb.Fault {
	return fieldError(pb.ErrorKind_ERROR_KIND_DENIED, tokenField, "restart the node's agent with a new join token; to create one, run: llmos token create --role agent", "the access of node %s was revoked", node)
}

// CheckNodeRevoked returns an error if the node is revoked, unless the node has since rejoined with
// key.
func (t *Table) CheckNodeRevoked(node string, key []byte) *pb.Fault {
	if known, shut := t.revokedNodes[node]; shut && !isReadmittedKey(known, key) {
		return nodeRevokedError(node)
	}
	return nil
}

// revokeNode revokes the certificates of a node's agent. It also deletes revocations that are older
// than the longest certificate lifetime.
func (a *accessChange) revokeNode(node string) *pb.Fault {
	switch {
	case !Allow(a.caller, ManageNodes, RootQueue, ""):
		return a.before.DeniedError(a.caller, ManageNodes, RootQueue)
	case !state.IsValidID(node):
		return invalidFieldError("shut_node", "invalid node ID %q", truncateText(node))
	case CheckNodeRevoked(a.txn.AccessPolicy(), node, nil) != nil:
		return nil
	}
	policy := a.clonePolicy()
	policy.ShutNodes = slices.DeleteFunc(policy.ShutNodes, func(n *pb.ShutNode) bool { return n.Id == node || n.ShutMs+credentialRetentionMS < a.txn.TimeMS() })
	if len(policy.ShutNodes) >= maxRevokedNodes {
		return fieldError(pb.ErrorKind_ERROR_KIND_LIMIT, "", "to revoke all nodes that do not rejoin, run: llmos keys rotate ca --now", "the cluster has reached the limit of %d revoked nodes", maxRevokedNodes)
	}
	policy.ShutNodes = append(policy.ShutNodes, &pb.ShutNode{Id: node, ShutMs: a.txn.TimeMS()})
	a.txn.PutAccessPolicy(policy)
	a.addEvent("node.shut_out", "the access of node %s was revoked%s", node, a.byCallerSuffix())
	return nil
}

// readmitNode readmits a revoked node that has rejoined with a join token. Only the new key is
// accepted; certificates for the old key stay revoked.
func readmitNode(txn *state.Txn, node string, key []byte) {
	if CheckNodeRevoked(txn.AccessPolicy(), node, nil) == nil {
		return
	}
	policy := proto.CloneOf(txn.AccessPolicy())
	at := slices.IndexFunc(policy.ShutNodes, func(n *pb.ShutNode) bool { return n.Id == node })
	// The server that handled the join did not report the key.
	if policy.ShutNodes[at].KeySha256 = key; len(key) == 0 {
		policy.ShutNodes = slices.Delete(policy.ShutNodes, at, at+1)
	}
	txn.PutAccessPolicy(policy)
}
