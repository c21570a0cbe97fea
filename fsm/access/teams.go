package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// HasSeveralTeams reports whether two top-level queues have different members. The members of the root
// queue count as one more team. Viewers run no tasks, and cluster operators can enter every task, so
// neither forms a team. A group counts as one member, so a login never changes the result.
func HasSeveralTeams(policy *pb.AccessPolicy) bool {
	var teams []string
	members := map[string][]string{}
	for _, g := range policy.GetGrants() {
		isTeamOperator := g.Role == pb.AccessRole_ACCESS_ROLE_OPERATOR && g.Queue != RootQueue
		if len(g.To) == 0 || g.Role != roleMember && !isTeamOperator {
			continue
		}
		team, _, _ := strings.Cut(g.Queue, state.QueueSeparator)
		if members[team] == nil {
			teams = append(teams, team)
		}
		members[team] = append(members[team], g.To...)
	}
	if len(teams) < 2 {
		return false
	}
	first := sortedSet(members[teams[0]])
	return slices.ContainsFunc(teams[1:], func(team string) bool { return !slices.Equal(sortedSet(members[team]), first) })
}

// ShouldIsolateTeams reports whether the cluster has several teams and has not opted out of security.multi_team.
func ShouldIsolateTeams(txn *state.Txn, config *pb.SchedulerConfig) bool {
	return txn.Supports(stateversion.TeamDefaults) && !config.GetMultiTeamOff() && HasSeveralTeams(txn.AccessPolicy())
}

// IsolateTeams turns security.multi_team on if the cluster has several teams. The setting stays on when a
// team leaves, because the team's jobs and files can remain.
func IsolateTeams(txn *state.Txn) {
	if txn.IsMultiTeam() || !ShouldIsolateTeams(txn, txn.SchedulerConfig()) {
		return
	}
	config := proto.CloneOf(txn.SchedulerConfig())
	config.MultiTeam = true
	txn.PutSchedulerConfig(config)
	addEvent(txn, "config.changed", "the setting %s was turned on, because two top-level queues have different members",
		state.MultiTeamSetting)
}
