package access

import (
	"iter"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file lists everything that acts for a user. Revocation, the end of a login and the list of
// users all use it. TestEveryStoredUserReferenceIsClassified fails for a record that is missing here.

// A Delegate is something that runs, authenticates or receives events for a user.
type Delegate struct {
	Kind       *DelegateKind
	User       string             // user ID
	ID         string             // for a destination, the name
	Credential *pb.CredentialView // set for a token or a login
	Key        *pb.AccessKey      // set for the kinds in KeyKinds
}

// A RevokeOption is a part of a revocation.
type RevokeOption int

const (
	// RevokeAlways is the revocation itself.
	RevokeAlways RevokeOption = iota
	// RevokeJobs is --stop-jobs.
	RevokeJobs
	// RevokeCreated is --revoke-created.
	RevokeCreated
)

// DelegateKind describes one kind of delegate.
type DelegateKind struct {
	Name    string // key in PersonView.delegates
	EndedBy RevokeOption

	needsLogin bool     // the delegate pauses while the user has no valid login or token
	fields     []string // the stored fields that name the user
	list       func(st *state.State, nowMS int64, add func(Delegate))
	end        func(d Delegate, caller, reason string) *pb.Command
}

// The kinds of delegates.
var (
	OwnCredential     = &DelegateKind{Name: "credential", EndedBy: RevokeAlways, fields: []string{"JoinToken.person"}, list: listOwnCredentials}
	CreatedCredential = &DelegateKind{Name: "created_credential", EndedBy: RevokeCreated, fields: []string{"JoinToken.creator", "Credential.creator"}, list: listCreatedCredentials, end: revokeCredentialCommand}
	APIKey            = &DelegateKind{Name: "api_key", EndedBy: RevokeCreated, fields: []string{"SnapshotRecord.access_key", "AccessKey.user"}, list: listAPIKeys, end: removeKeyCommand}
	PersonalKey       = &DelegateKind{Name: "personal_key", EndedBy: RevokeAlways, list: listPersonalKeys}
	ServiceKey        = &DelegateKind{Name: "service_key", EndedBy: RevokeCreated, fields: []string{"ServiceOwner.key"}, list: listServiceKeys, end: removeKeyCommand}
	Destination       = &DelegateKind{Name: "destination", EndedBy: RevokeCreated, needsLogin: true, fields: []string{"Destination.user", "Notification.user"}, list: listDestinations, end: removeDestinationCommand}
	Job               = &DelegateKind{Name: "job", EndedBy: RevokeJobs, fields: []string{"Job.user"}, list: listJobs, end: stopJobCommand}
	CronRun           = &DelegateKind{Name: "cron_run", EndedBy: RevokeJobs, list: listCronRuns, end: stopJobCommand}
)

// DelegateKinds lists all kinds, in the order in which a revocation ends them.
var DelegateKinds = []*DelegateKind{OwnCredential, CreatedCredential, APIKey, PersonalKey, ServiceKey, Destination, Job, CronRun}

// KeyKinds lists the kinds that have a Delegate.Key.
var KeyKinds = []*DelegateKind{APIKey, PersonalKey, ServiceKey}

// Delegates iterates over the delegates of all users that have one of the given kinds.
func Delegates(st *state.State, nowMS int64, kinds ...*DelegateKind) iter.Seq[Delegate] {
	return func(yield func(Delegate) bool) {
		more := true
		for _, kind := range kinds {
			kind.list(st, nowMS, func(d Delegate) {
				d.Kind = kind
				more = more && yield(d)
			})
		}
	}
}

// EndCommand returns the command with which caller ends a delegate. The delegate's kind must not be
// ended by RevokeAlways.
func (d Delegate) EndCommand(caller, reason string) *pb.Command { return d.Kind.end(d, caller, reason) }

// MayAct reports whether the logins of a user let a delegate of this kind act in a queue. It does not
// check the user's roles.
func (k *DelegateKind) MayAct(user *pb.Person, queue string, nowMS int64) bool {
	return !k.needsLogin || HasLogin(user, queue, nowMS)
}

// providerGraceMS is how long a user of the identity provider counts as present after a login has
// expired. Such logins last for hours, and the user renews them without an administrator.
const providerGraceMS = 30 * state.DayMS

// HasLogin reports whether a user has a valid login or token whose limit includes a queue. user is nil
// for an unregistered user, whose logins are unknown and count as valid.
func HasLogin(user *pb.Person, queue string, nowMS int64) bool {
	if user == nil {
		return true
	}
	// A certificate's expiry is rounded down to a second, so a login ends at the start of its last second.
	endOfSecond := nowMS - nowMS%1000 + 999
	return user.RevokedMs == 0 && slices.ContainsFunc(user.Credentials, func(k *pb.Credential) bool {
		if user.Subject != "" {
			return nowMS < k.ExpiresMs+providerGraceMS
		}
		return isValidCredential(k, endOfSecond) && limitIncludes(k.Limit, queue)
	})
}

func listOwnCredentials(st *state.State, nowMS int64, add func(Delegate)) {
	for _, k := range NewTable(st).ListCredentials(st, nowMS) {
		add(Delegate{User: k.UserID, ID: k.View.Id, Credential: k.View})
	}
}

func listCreatedCredentials(st *state.State, nowMS int64, add func(Delegate)) {
	for _, k := range NewTable(st).ListCredentials(st, nowMS) {
		if k.Creator != k.UserID {
			add(Delegate{User: k.Creator, ID: k.View.Id, Credential: k.View})
		}
	}
}

func listAPIKeys(st *state.State, _ int64, add func(Delegate)) {
	for key := range st.AccessKeys() {
		if key.Personal == nil {
			add(Delegate{User: key.User, ID: key.Id, Key: key})
		}
	}
}

func listPersonalKeys(st *state.State, nowMS int64, add func(Delegate)) {
	for key := range st.AccessKeys() {
		if key.Personal != nil && !isExpiredKey(key, nowMS) {
			add(Delegate{User: key.User, ID: key.Id, Key: key})
		}
	}
}

func listServiceKeys(st *state.State, _ int64, add func(Delegate)) {
	listed := map[string]bool{} // the services of a job share a key
	for service := range st.Services() {
		key := service.Serving.GetOwner().GetKey()
		if key != nil && !listed[key.Id] {
			listed[key.Id] = true
			add(Delegate{User: key.User, ID: key.Id, Key: key})
		}
	}
}

func listDestinations(st *state.State, _ int64, add func(Delegate)) {
	for d := range st.Destinations() {
		add(Delegate{User: d.User, ID: d.Name})
	}
}

// listJobs omits child jobs. Array elements and replicas stop with their parent.
func listJobs(st *state.State, _ int64, add func(Delegate)) {
	for job := range st.UnfinishedJobs() {
		if job.Parent == "" {
			add(Delegate{User: job.User, ID: job.Id})
		}
	}
}

// listCronRuns includes the runs whose cron job was stopped or archived.
func listCronRuns(st *state.State, _ int64, add func(Delegate)) {
	lastArray := ""
	for job := range st.UnfinishedJobs() {
		switch {
		case job.Parent == "", job.Parent == lastArray, job.Replica != nil:
		case st.Job(job.Parent).GetSpec().GetArray() != nil:
			lastArray = job.Parent
		default:
			add(Delegate{User: job.User, ID: job.Id})
		}
	}
}

func revokeCredentialCommand(d Delegate, caller, _ string) *pb.Command {
	change := &pb.ChangeAccess{User: caller, Change: &pb.ChangeAccess_RevokeCredential{RevokeCredential: d.ID}}
	return &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: change}}
}

func removeKeyCommand(d Delegate, caller, _ string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RemoveAccessKey{RemoveAccessKey: &pb.RemoveAccessKey{Id: d.ID, User: caller}}}
}

func removeDestinationCommand(d Delegate, _, _ string) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangeDestination{ChangeDestination: &pb.ChangeDestination{RemoveUser: d.User, RemoveName: d.ID}}}
}

func stopJobCommand(d Delegate, caller, reason string) *pb.Command {
	return &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: d.ID, User: caller, Reason: reason}}}
}
