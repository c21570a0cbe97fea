package securitycheck

import (
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// Facts is the input of Check.
type Facts struct {
	NowMS  int64
	Status *pb.ClusterStatus // the leader's status, with each server's security settings

	MultiTeam            bool
	AccessOpen           bool     // certificates without a user record have administrator rights
	ImplicitAdmins       []string // users who are administrators because they have no assigned role
	RootUsers            []string // users other than administrators whose own Unix account is root
	SharesDefaultOutputs bool

	Nodes          []*pb.Node
	Queues         []Queue // the queues that accept jobs
	APIKeys        []*pb.AccessKey
	ReusableTokens []*pb.JoinToken

	MisplacedArtifacts []string // named below one queue, and restricted to an unrelated queue
	PublicArtifacts    []string // shared with all queues
}

// Queue describes a queue without child queues.
type Queue struct {
	Name             string
	Team             string // the top-level ancestor, or the queue itself
	Rules            state.QueueRules
	HasNetworkPolicy bool // the queue or an ancestor sets network, even to "all"
	// HasUnmappedUser is true if a user without a Unix account, other than a cluster operator, can
	// submit jobs to the queue.
	HasUnmappedUser bool
}

// Gather collects the facts about a cluster at time nowMS.
func Gather(st *state.State, status *pb.ClusterStatus, nowMS int64) Facts {
	table := access.NewTable(st)
	f := Facts{NowMS: nowMS, Status: status, MultiTeam: st.IsMultiTeam(), AccessOpen: table.IsOpen(),
		SharesDefaultOutputs: state.SharesDefaultOutputs(st, st.Cluster()),
		Nodes:                slices.Collect(st.Nodes()), Queues: gatherQueues(st, table), APIKeys: slices.Collect(st.AccessKeys())}
	for u := range st.Users() {
		if u.Inherited && u.RevokedMs == 0 {
			f.ImplicitAdmins = append(f.ImplicitAdmins, u.Name)
		}
	}
	for u := range table.Users() {
		if isRoot(u.Account) && st.User(u.ID).RevokedMs == 0 && !access.Allow(u, access.Administer, access.RootQueue, "") {
			f.RootUsers = append(f.RootUsers, u.Name)
		}
	}
	for k := range st.Tokens() {
		if k.Reusable != nil {
			f.ReusableTokens = append(f.ReusableTokens, k)
		}
	}
	for a := range st.Artifacts() {
		if a.Queue == "" {
			f.PublicArtifacts = append(f.PublicArtifacts, a.Name)
		} else if owner := state.QueueOfArtifactName(st, a.Name); owner != "" && !state.AreQueuesRelated(a.Queue, owner) {
			f.MisplacedArtifacts = append(f.MisplacedArtifacts, a.Name)
		}
	}
	return f
}

// isRoot reports whether account is root or a spelling of UID 0. Container runtimes accept a sign.
func isRoot(account string) bool {
	return state.IsSameAccount(strings.TrimPrefix(account, "+"), state.RootAccount)
}

func gatherQueues(st *state.State, table *access.Table) (leaves []Queue) {
	var unmapped []*access.User
	for u := range table.Users() {
		if u.Account == "" && !u.CanManageNodes() {
			unmapped = append(unmapped, u)
		}
	}
	hasChildren := map[string]bool{}
	for q := range st.Queues() {
		hasChildren[q.Parent] = true
	}
	for q := range st.Queues() {
		if hasChildren[q.Name] {
			continue
		}
		leaf := Queue{Name: q.Name, Rules: state.RulesForQueue(st, q.Name),
			HasUnmappedUser: slices.ContainsFunc(unmapped, func(u *access.User) bool { return access.Allow(u, access.SubmitJobs, q.Name, u.ID) })}
		for above := q; above != nil; above = st.Queue(above.Parent) {
			leaf.Team = above.Name
			leaf.HasNetworkPolicy = leaf.HasNetworkPolicy || above.Network != pb.NetworkReach_NETWORK_REACH_UNSPECIFIED
		}
		leaves = append(leaves, leaf)
	}
	return leaves
}

// IsMultiUser reports whether the cluster has several users, or security.multi_team is on. A missing
// sandbox matters little on any other cluster.
func IsMultiUser(st *state.State) bool {
	users := 0
	for u := range st.Users() {
		if u.RevokedMs == 0 {
			if users++; users > 1 {
				return true
			}
		}
	}
	return st.IsMultiTeam()
}
