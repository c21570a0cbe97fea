package fsm

import (
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// This file applies the commands that change notification destinations, the settings and the outbox.
// The leader has validated and encrypted the addresses.

func (a *applier) requireNotifications() *pb.Fault {
	if a.txn.Supports(stateversion.Notifications) {
		return nil
	}
	return conflictError("upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support notifications yet")
}

// changeDestination adds or removes a destination.
func (a *applier) changeDestination(c *pb.ChangeDestination) *pb.Fault {
	if f := a.requireNotifications(); f != nil {
		return f
	}
	if c.GetAdd() != nil {
		return a.addDestination(c.Add)
	}
	d := a.txn.Destination(c.GetRemoveUser(), c.GetRemoveName())
	if d == nil {
		return state.UnknownDestinationFault(c.GetRemoveName())
	}
	a.txn.DeleteDestination(d)
	return nil
}

func (a *applier) addDestination(d *pb.Destination) *pb.Fault {
	switch {
	case !access.IsValidSecretName(d.Name):
		return withHint(invalidFieldError("name", "invalid destination name %.80q", d.Name), "use letters and digits, optionally separated by . _ or -")
	case !state.IsValidID(d.User):
		return invalidFieldError("user", "invalid user ID %.80q", d.User)
	case len(d.Sealed) == 0 || len(d.Sealed) > maxSealedBytes || len(d.Receiver) > maxTextBytes:
		return invalidFieldError("address", "the address is empty or too long")
	case d.Queue != "" && d.Queue != access.RootQueue && a.txn.Queue(d.Queue) == nil:
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the queues, run: llmos queue ls", "there is no queue %.80q", d.Queue), "queue")
	case a.txn.Destination(d.User, d.Name) != nil:
		return conflictError("choose another name, or run: llmos notify rm "+d.Name, "you already have a destination %s", d.Name)
	case a.txn.DestinationCount() >= limits.ClusterDestinations:
		return limitError("an administrator can list the destinations with llmos notify ls --all, and remove unused ones", "the cluster has reached the limit of %d destinations", limits.ClusterDestinations)
	case a.countDestinations(d.User) >= limits.UserDestinations:
		return limitError("remove an unused destination with llmos notify rm", "you have reached the limit of %d destinations", limits.UserDestinations)
	}
	stored := state.CopyDestination(d)
	stored.CreatedMs = a.txn.TimeMS()
	stored.Pending = 0
	a.txn.PutDestination(stored)
	return nil
}

// maxSealedBytes limits an encrypted address with its signing key, or an encrypted password.
const maxSealedBytes = limits.DestinationAddressBytes + 256

func (a *applier) countDestinations(user string) (count int) {
	for d := range a.txn.Destinations() {
		if d.User == user {
			count++
		}
	}
	return count
}

// changeNotifySettings edits the allowlist and replaces or removes the SMTP server.
func (a *applier) changeNotifySettings(c *pb.ChangeNotifySettings) *pb.Fault {
	if f := a.requireNotifications(); f != nil {
		return f
	}
	old := a.txn.NotifySettings()
	allowlist := slices.Concat(old.GetAllowlist(), c.GetAllow())
	allowlist = slices.DeleteFunc(allowlist, func(entry string) bool { return slices.Contains(c.GetDisallow(), entry) })
	slices.Sort(allowlist)
	next := &pb.NotifySettings{Allowlist: slices.Compact(allowlist), Smtp: old.GetSmtp()}
	if len(next.Allowlist) > limits.AllowlistEntries {
		return limitError("remove unused entries with llmos notify allow --remove", "the allowlist would have %d entries; the limit is %d", len(next.Allowlist), limits.AllowlistEntries)
	}
	if len(c.GetSmtp().GetSealedPassword()) > maxSealedBytes {
		return invalidFieldError("smtp_password", "the SMTP password is too long; the limit is %d bytes", limits.DestinationAddressBytes)
	}
	if c.GetSmtp() != nil || c.GetRemoveSmtp() {
		next.Smtp = c.Smtp
	}
	a.txn.PutNotifySettings(next)
	return nil
}

// recordDeliveries removes notifications from the outbox and updates their destination's counts.
func (a *applier) recordDeliveries(c *pb.RecordDeliveries) *pb.Fault {
	if f := a.requireNotifications(); f != nil {
		return f
	}
	old := a.txn.Destination(c.GetUser(), c.GetDestination())
	if old == nil { // removed during the delivery
		return nil
	}
	d := state.CopyDestination(old)
	for _, r := range c.Results {
		if !a.txn.RemoveNotification(d, r.GetIndex(), r.GetOrdinal()) {
			continue
		}
		switch r.GetOutcome() {
		case pb.DeliveryOutcome_DELIVERY_OUTCOME_DELIVERED:
			d.Delivered++
		case pb.DeliveryOutcome_DELIVERY_OUTCOME_WITHHELD:
		default:
			d.Dropped++
		}
	}
	if c.Error != "" {
		d.LastError = truncateText(c.Error)
		d.LastErrorMs = a.txn.TimeMS()
	}
	if c.PauseMs > 0 {
		d.PausedUntilMs = max(d.PausedUntilMs, a.txn.TimeMS()+c.PauseMs)
	}
	a.txn.PutDestination(d)
	return nil
}
