package securitycheck

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// longTokenLifetimeMS is the default lifetime of a reusable token, plus one day for clock differences.
const longTokenLifetimeMS = 91 * 24 * 60 * 60 * 1000

func (r *report) checkAccess(f Facts) {
	if f.AccessOpen {
		r.addForCluster(rule{"access-open", gap, "Anonymous administrator access is open: a certificate that belongs to no user has full access.",
			"Give each user a role, and then close anonymous access."}, "llmos access close")
	}
	if len(f.ImplicitAdmins) > 1 { // the first administrator of a cluster has no assigned role
		r.add(rule{"implicit-administrators", gap, "Several users are administrators only because they have no assigned role.",
			"Assign a role to each user. Use the role admin and the queue / for an administrator."},
			"user", f.ImplicitAdmins, commandForEach("llmos user role {} ROLE --queue QUEUE", f.ImplicitAdmins)...)
	}
	r.add(rule{"user-mapped-to-root", gap, "Users who are not administrators are mapped to the Unix account root, so their tasks run as root on the nodes.",
		"Remove each mapping, or map the user to an unprivileged account. Then stop the user's running jobs, which keep their account."},
		"user", f.RootUsers, commandForEach("llmos user account {} --remove", f.RootUsers)...)
}

func (r *report) checkCredentials(f Facts) {
	keys := namesWhere(f.APIKeys, (*pb.AccessKey).GetId, func(k *pb.AccessKey) bool { return k.Queue == "" && (k.ExpiresMs == 0 || f.NowMS < k.ExpiresMs) })
	r.add(rule{"api-key-all-queues", gap, "API keys can use the services of all queues.",
		"Give each application a key for one queue, and then revoke the old keys. To see the keys' names, run llmos key ls."},
		"API key", keys, "llmos key create --name NAME --queue QUEUE", commandForAll("llmos key rm {}", keys))

	addTokens := func(broken rule, matches func(*pb.JoinToken) bool) {
		ids := namesWhere(f.ReusableTokens, (*pb.JoinToken).GetId, func(k *pb.JoinToken) bool { return f.NowMS < k.ExpiresMs && matches(k) })
		r.add(broken, "token", ids, slices.Concat([]string{"llmos token create --role agent --reusable --queue QUEUE"}, commandForEach("llmos token revoke {}", ids))...)
	}
	addTokens(rule{"join-token-all-queues", gap, "Reusable join tokens have no queue limit, so a holder can add a node that receives every team's tasks and secrets.",
		"Replace each token with a token that is limited to queues. Nodes that have joined stay in the cluster."},
		func(k *pb.JoinToken) bool { return len(k.NodeQueues) == 0 })
	addTokens(rule{"join-token-long-lived", note, "Reusable join tokens stay valid for more than 90 days.",
		"Replace each token with a token that has the default lifetime of 90 days."},
		func(k *pb.JoinToken) bool { return k.ExpiresMs-f.NowMS > longTokenLifetimeMS })
}
