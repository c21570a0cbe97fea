package access

import pb "llmos/proto/llmos/v1"

// Action is an operation on jobs, queues or the cluster that requires authorization.
type Action struct {
	name         string // identifies the action in policy tests
	description  string // describes the action in permission errors
	minRole      pb.AccessRole
	ownerAllowed bool // the member role suffices for the user's own objects
	clusterWide  bool // only a role on the root queue counts

	ownDescription string // if ownerAllowed, describes the action on the user's own objects
}

// Actions and their required roles.
var (
	ViewJobs          = &Action{name: "see", description: "view jobs", minRole: pb.AccessRole_ACCESS_ROLE_VIEWER}
	SubmitJobs        = &Action{name: "submit", description: "submit jobs", minRole: pb.AccessRole_ACCESS_ROLE_MEMBER}
	SetSecrets        = &Action{name: "secrets", description: "set secrets", minRole: pb.AccessRole_ACCESS_ROLE_MEMBER}
	UseData           = &Action{name: "push", description: "read and write data", minRole: pb.AccessRole_ACCESS_ROLE_MEMBER}
	ManageJobs        = &Action{name: "stop", description: "stop or change other users' jobs", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR, ownerAllowed: true, ownDescription: "stop or change jobs"}
	ExecInTasks       = &Action{name: "exec", description: "run commands in other users' tasks", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR, ownerAllowed: true, ownDescription: "run commands in tasks"}
	ExecInSharedTasks = &Action{description: "run commands in shared tasks", minRole: pb.AccessRole_ACCESS_ROLE_MEMBER}
	ManageQueues      = &Action{name: "queues", description: "change queues", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR}
	ManageKeys        = &Action{name: "keys", description: "manage API keys", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR,
		ownerAllowed: true, ownDescription: "use API keys"}
	AdmitUsers    = &Action{name: "admit", description: "add users", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR}
	ManageNodes   = &Action{name: "drain", description: "manage nodes", minRole: pb.AccessRole_ACCESS_ROLE_OPERATOR, clusterWide: true}
	Administer    = &Action{name: "administer", description: "administer the cluster", minRole: pb.AccessRole_ACCESS_ROLE_ADMIN, clusterWide: true}
	RouteRequests = &Action{name: "route", description: "route requests", minRole: pb.AccessRole_ACCESS_ROLE_GATEWAY, clusterWide: true}
)

// These actions are the rights that an API key can have.
var (
	CallServices    = &Action{description: "call services", minRole: SubmitJobs.minRole}
	ControlServices = &Action{description: "create API keys for control endpoints", minRole: ManageKeys.minRole}
)

// These actions require the same role as ViewJobs, and differ only in their permission errors.
var (
	ViewNodes        = viewAction("nodes")
	ViewQueues       = viewAction("queues")
	ViewReservations = viewAction("reservations")
	ViewSettings     = viewAction("settings")
	ViewUsage        = viewAction("usage")
	ViewArtifacts    = viewAction("artifacts")
	ViewSecretNames  = viewAction("the names of secrets")
	UseNotifications = &Action{description: "use notifications", minRole: ViewJobs.minRole}
)

func viewAction(objects string) *Action {
	return &Action{description: "view " + objects, minRole: ViewJobs.minRole}
}

// QueryCluster is allowed for every user who holds a role.
var QueryCluster = &Action{description: "query the cluster"}

// policyActions returns the actions that policy tests can name. QueryCluster and ExecInSharedTasks
// are excluded; a job's owner, not the policy, decides whether tasks are shared.
func policyActions() []*Action {
	return []*Action{ViewJobs, SubmitJobs, SetSecrets, UseData, ManageJobs, ExecInTasks, ManageQueues, ManageKeys, AdmitUsers, ManageNodes, Administer, RouteRequests}
}

func actionByName(word string) *Action {
	for _, a := range policyActions() {
		if a.name == word {
			return a
		}
	}
	return nil
}

// RoleAllows reports whether role permits action.
func RoleAllows(role pb.AccessRole, action *Action) bool { return roleIncludes(role, action.minRole) }

// roleIncludes reports whether the role held grants every permission of the role needed.
func roleIncludes(held, needed pb.AccessRole) bool {
	if needed == pb.AccessRole_ACCESS_ROLE_UNSPECIFIED {
		return true
	}
	const gateway = pb.AccessRole_ACCESS_ROLE_GATEWAY
	if held == gateway || needed == gateway {
		return held == needed || held == pb.AccessRole_ACCESS_ROLE_ADMIN
	}
	return held >= needed
}
