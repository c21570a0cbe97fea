package api

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/schedulerinput"
)

var (
	propertyQueues   = []string{"/", "red", "red/a", "red/b", "blue"}
	propertyLeaves   = []string{"red/a", "red/b", "blue"}
	propertyAccounts = []string{"root", "shared", "own1", "own2"}
	propertyActions  = map[string]*access.Action{"view": access.ViewJobs, "submit": access.SubmitJobs, "data": access.UseData, "secrets": access.SetSecrets,
		"stop": access.ManageJobs, "exec": access.ExecInTasks, "queues": access.ManageQueues, "keys": access.ManageKeys, "admit": access.AdmitUsers,
		"nodes": access.ManageNodes, "administer": access.Administer, "route": access.RouteRequests}
)

// rightSet is a set of rights, such as "submit in red" or "account own1".
type rightSet map[string]bool

func rightsOf(user *access.User) rightSet {
	rights := rightSet{}
	for name, action := range propertyActions {
		for _, queue := range propertyQueues {
			if access.Allow(user, action, queue, "") {
				rights[name+" in "+queue] = true
			}
		}
	}
	for _, account := range propertyAccounts {
		if user != nil && (user.Account == account || user.CanManageNodes()) {
			rights["account "+account] = true
		}
	}
	return rights
}

// subtract returns the rights of r that none of the other sets has.
func (r rightSet) subtract(others ...rightSet) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r)), func(right string) bool {
		return slices.ContainsFunc(others, func(other rightSet) bool { return other[right] })
	})
}

// A delegation is a credential or job that one user controls although it acts as another user. It
// must never exceed the rights that the controlling user had at the time.
type delegation struct {
	description string
	ceiling     rightSet
	current     func() rightSet
}

// rightsModel makes random calls to the handlers as random logins.
type rightsModel struct {
	*teamCluster
	jobs     *clusterService
	accesses *accessService
	logins   []string
	loans    []delegation
}

func (m *rightsModel) loginRights(login string) rightSet {
	user, _ := m.accessTable().Authenticate("u-"+login, 0)
	return rightsOf(user)
}

// jobRights returns the rights that a job's tasks can use.
func (m *rightsModel) jobRights(id string) rightSet {
	rights := rightsOf(m.accessTable().JobActor(m.f.State().Job(id)))
	for _, queue := range propertyQueues {
		delete(rights, "administer in "+queue)
		delete(rights, "route in "+queue)
	}
	return rights
}

// queueRights returns the rights that a member without a personal Unix account has in the leaf
// queues.
func (m *rightsModel) queueRights() rightSet {
	st, table, rights := m.f.State(), m.accessTable(), rightSet{}
	for _, queue := range propertyLeaves {
		rules := state.RulesForQueue(st, queue)
		rights[fmt.Sprint("urgent in ", queue)] = rules.PriorityMax == 0 || rules.PriorityMax > 50
		rights[fmt.Sprint("network in ", queue)] = rules.Network == pb.NetworkReach_NETWORK_REACH_ALL
		for _, account := range propertyAccounts {
			policy := schedulerinput.RunAsPolicyFor(st, table, &access.User{}, queue)
			rights[account+" in "+queue] = policy.CheckRoles(&pb.JobSpec{Roles: []*pb.RoleSpec{{User: account}}}) == nil
		}
	}
	maps.DeleteFunc(rights, func(_ string, held bool) bool { return !held })
	return rights
}

// callAsRandomLogin runs do as a random login, and checks that no login gains a right that the
// caller lacked.
func (m *rightsModel) callAsRandomLogin(t *rapid.T, method string, do func(ctx context.Context, caller string, held rightSet)) {
	caller := rapid.SampledFrom(m.logins).Draw(t, "caller")
	ctx, err := m.authorizedContext(caller, method)
	if err != nil {
		return
	}
	before := map[string]rightSet{}
	for _, login := range m.logins {
		before[login] = m.loginRights(login)
	}
	do(ctx, caller, before[caller])
	for _, login := range m.logins {
		if gained := m.loginRights(login).subtract(before[login], before[caller]); len(gained) > 0 {
			t.Fatalf("%s by %s gave %s the rights %q, want only rights that the caller has", method, caller, login, gained)
		}
	}
}

func drawUser(t *rapid.T) string { return rapid.SampledFrom(teamUsers[1:]).Draw(t, "user").name }

func (m *rightsModel) changeRole(t *rapid.T) {
	change := &pb.SetRole{Person: drawUser(t), Role: pb.AccessRole(rapid.IntRange(0, 4).Draw(t, "role")), Queue: rapid.SampledFrom(propertyQueues).Draw(t, "queue")}
	if rapid.IntRange(0, 3).Draw(t, "sets an account") == 0 {
		account := rapid.SampledFrom(propertyAccounts[2:]).Draw(t, "account")
		change = &pb.SetRole{Person: change.Person, Account: &account}
	}
	m.callAsRandomLogin(t, pb.AccessService_SetRole_FullMethodName, func(ctx context.Context, _ string, _ rightSet) {
		_, _ = m.accesses.SetRole(ctx, &pb.SetRoleRequest{Change: change})
	})
}

func (m *rightsModel) makeToken(t *rapid.T) {
	req := &pb.CreateJoinTokenRequest{Role: roleUser, Person: drawUser(t)}
	if rapid.Bool().Draw(t, "grants a role") {
		req.AccessRole, req.Queue = pb.AccessRole(rapid.IntRange(1, 3).Draw(t, "role")), rapid.SampledFrom(propertyQueues).Draw(t, "queue")
	}
	m.callAsRandomLogin(t, pb.ClusterService_CreateJoinToken_FullMethodName, func(ctx context.Context, caller string, held rightSet) {
		if resp, err := m.jobs.CreateJoinToken(ctx, req); err == nil {
			login := m.redeemToken(resp.Token)
			m.logins = append(m.logins, login)
			m.loans = append(m.loans, delegation{"the token of " + caller + " for " + req.Person, held, func() rightSet { return m.loginRights(login) }})
		}
	})
}

func (m *rightsModel) addJobDelegation(id, description string, ceiling rightSet) {
	queue := state.JobQueue(m.f.State().Job(id).Spec)
	for _, action := range []string{"view", "submit", "data", "secrets"} { // a job can always use its own queue
		ceiling[action+" in "+queue] = true
	}
	m.loans = append(m.loans, delegation{description, ceiling, func() rightSet { return m.jobRights(id) }})
}

func (m *rightsModel) submitService(t *rapid.T) {
	spec := teamServiceSpec(rapid.SampledFrom([]string{"one", "two"}).Draw(t, "name"), rapid.SampledFrom(propertyLeaves).Draw(t, "queue"))
	spec.Roles[0].Env = map[string]string{"INDEX": fmt.Sprint(m.f.State().Index())}
	m.callAsRandomLogin(t, pb.ClusterService_SubmitJob_FullMethodName, func(ctx context.Context, caller string, held rightSet) {
		resp, err := m.jobs.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: spec, Update: true})
		if err != nil {
			return
		}
		job := m.f.State().Job(resp.JobId)
		if account := job.Spec.Roles[0].User; account != "" && !held["account "+account] && !m.queueRights()[account+" in "+spec.Queue] {
			t.Fatalf("%s runs a service as the account %s, want only an account of the user or the queue", caller, account)
		}
		if user, _ := m.accessTable().Authenticate("u-"+caller, 0); job.User != user.ID {
			m.addJobDelegation(job.Id, "the service of "+job.User+" that "+caller+" updated", maps.Clone(held))
		} else if user.Limit() != nil {
			m.loans = append(m.loans, delegation{"the service of " + caller, m.maxRightsWithin(user.Limit()), func() rightSet { return m.jobRights(job.Id) }})
		}
	})
}

// maxRightsWithin returns the rights of an administrator within limit.
func (m *rightsModel) maxRightsWithin(limit *pb.RightsLimit) rightSet {
	return rightsOf(m.accessTable().Actor("admin", limit))
}

func (m *rightsModel) transferJob(t *rapid.T) {
	jobs := slices.Collect(m.f.State().Services())
	if len(jobs) == 0 {
		t.Skip("there is no job")
	}
	job, to := rapid.SampledFrom(jobs).Draw(t, "job"), drawUser(t)
	m.callAsRandomLogin(t, pb.AccessService_GiveJob_FullMethodName, func(ctx context.Context, _ string, _ rightSet) {
		before := m.jobRights(job.Id)
		if _, err := m.accesses.GiveJob(ctx, &pb.GiveJobRequest{JobId: job.Id, Person: to}); err == nil && to != job.User {
			m.addJobDelegation(job.Id, "the job that "+job.User+" gave to "+to, before)
		}
	})
}

func (m *rightsModel) changeQueue(t *rapid.T) {
	q := &pb.Queue{Name: rapid.SampledFrom(propertyQueues[1:]).Draw(t, "queue"), Weight: 1,
		RunAs:       rapid.SliceOfNDistinct(rapid.SampledFrom(propertyAccounts), 0, 2, rapid.ID).Draw(t, "run_as"),
		Account:     rapid.SampledFrom(append([]string{"", "", "", ""}, propertyAccounts...)).Draw(t, "account"),
		Network:     pb.NetworkReach(rapid.IntRange(0, 3).Draw(t, "network")),
		PriorityMax: rapid.SampledFrom([]int32{0, 50, 90}).Draw(t, "priority_max")}
	q.Parent = state.QueueParent(q.Name)
	m.callAsRandomLogin(t, pb.ClusterService_SetQueues_FullMethodName, func(ctx context.Context, caller string, held rightSet) {
		st, before := m.f.State(), m.queueRights()
		_, _ = m.jobs.SetQueues(ctx, &pb.SetQueuesRequest{Queues: []*pb.Queue{q}})
		if held["nodes in /"] {
			return
		}
		// The caller is an operator of queue red at most, so the result may not exceed the limits
		// of red and the previous rights.
		rules, granted := state.RulesForQueue(st, "red"), rightSet{}
		granted["urgent in "+q.Name] = rules.PriorityMax == 0 || rules.PriorityMax > 50
		granted["network in "+q.Name] = rules.Network == pb.NetworkReach_NETWORK_REACH_ALL
		for _, account := range append(slices.Clone(rules.RunAs), st.Queue(q.Name).GetRunAs()...) {
			granted[account+" in "+q.Name] = rules.Account == "" && rules.AdmitsAccount(account) && !m.accessTable().IsPersonalAccount(account)
		}
		if gained := m.queueRights().subtract(before, granted); len(gained) > 0 {
			t.Fatalf("%s gave the queues the rights %q, want only rights that the caller may grant", caller, gained)
		}
	})
}

// TestRandomAccessChangesNeverEscalatePrivileges makes random changes to roles, accounts, queues
// and tokens, and transfers and updates services. No user, token or job may gain a right that the
// caller lacked.
func TestRandomAccessChangesNeverEscalatePrivileges(t *testing.T) {
	loans := 0
	rapid.Check(t, func(rt *rapid.T) {
		c := newTeamCluster(t)
		c.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "red/a", Weight: 1}, {Name: "red/b", Weight: 1}}}}})
		m := &rightsModel{teamCluster: c, jobs: &clusterService{b: c.backend, log: c.log}, accesses: &accessService{b: c.backend, log: c.log},
			logins: []string{"admin", "admin", "olga"}} // Duplicates make the most privileged login more likely.
		for _, user := range teamUsers {
			m.logins = append(m.logins, user.name)
		}
		rt.Repeat(map[string]func(*rapid.T){
			"role": m.changeRole, "token": m.makeToken, "serve": m.submitService, "give": m.transferJob, "queue": m.changeQueue,
			"": func(t *rapid.T) {
				for _, l := range m.loans {
					if gained := l.current().subtract(l.ceiling); len(gained) > 0 {
						t.Fatalf("%s gained the rights %q, want none beyond its creator's", l.description, gained)
					}
				}
			},
		})
		loans += len(m.loans)
	})
	if loans == 0 {
		t.Error("the property test delegated no token or job, want at least 1")
	}
}
