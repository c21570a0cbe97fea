package fsm

import (
	"fmt"

	"llmos/fsm/access"
	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

const maxCharges = 10_000 // per ChargeTokens command

// createAccessKey creates an API key that authorizes requests to the services of a queue.
func (a *applier) createAccessKey(c *pb.CreateAccessKey) *pb.Fault {
	if f := checkRateLimit("key.limit", c.GetKey().GetLimit()); f != nil {
		return f
	}
	return access.CreateKey(a.txn, c.GetKey(), admission.FormatLeafQueues(a.txn, ""), a.accessTable)
}

// removeAccessKey revokes an API key, or the key of a job's services.
func (a *applier) removeAccessKey(c *pb.RemoveAccessKey) *pb.Fault {
	if c.Id != "" && a.txn.Supports(stateversion.ServiceKeyRevocation) {
		if services := a.servicesWithKey(c.Id); len(services) > 0 {
			return a.revokeServiceKey(services, c)
		}
	}
	return access.RemoveKey(a.txn, c)
}

// checkRateLimit validates a requests-per-minute and tokens-per-minute limit.
func checkRateLimit(field string, l *pb.RateLimit) *pb.Fault {
	if !isValidQuantity(l.GetRequestsPerMin()) || !isValidQuantity(l.GetTokensPerMin()) {
		return withHint(invalidFieldError(field, "invalid rate limit of %d requests and %d tokens per minute", l.GetRequestsPerMin(), l.GetTokensPerMin()), "use 0 for no limit")
	}
	return nil
}

// chargeTokens adds the request and token counts of services to the daily usage of queues and
// users. A gateway's clock may run ahead, so usage dated in the future is charged to the current
// day.
func (a *applier) chargeTokens(c *pb.ChargeTokens) *pb.Fault {
	if len(c.Charges) > maxCharges {
		return limitError("split the request into smaller batches", "the command has %d usage records; the limit is %d", len(c.Charges), maxCharges)
	}
	today := a.txn.TimeMS() / state.DayMS
	for i, t := range c.Charges {
		field := fmt.Sprintf("charges[%d]", i)
		switch {
		case !state.IsValidID(t.GetQueue()):
			return invalidFieldError(field+".queue", "invalid queue name %q", truncateText(t.GetQueue()))
		case len(t.User) > state.MaxIDBytes:
			return invalidFieldError(field+".user", "the user name is %d bytes long; the limit is %d", len(t.User), state.MaxIDBytes)
		case !isValidQuantity(t.Requests) || !isValidQuantity(t.PromptTokens) || !isValidQuantity(t.CompletionTokens):
			return invalidFieldError(field, "invalid usage record: %d requests, %d prompt tokens and %d completion tokens", t.Requests, t.PromptTokens, t.CompletionTokens)
		}
		a.addUsage(&pb.UsageDay{Queue: t.Queue, User: t.User, Day: min(max(t.Day, today-usageRetentionDays, 0), today), Requests: t.Requests,
			PromptTokens: t.PromptTokens, CompletionTokens: t.CompletionTokens})
	}
	return nil
}

// consumeToken redeems a join token.
func (a *applier) consumeToken(c *pb.ConsumeToken, r *pb.Result) *pb.Fault {
	r.ClusterId = a.txn.Cluster().GetClusterId()
	if f := access.ConsumeToken(a.txn, c, a.txn.Supports(stateversion.Access)); f != nil {
		return f
	}
	if c.Role == pb.MemberRole_MEMBER_ROLE_USER { // a login revokes the token's own credential
		access.DeleteUnauthorizedKeys(a.txn, a.accessTable)
	}
	return nil
}

// changeAccessOrOwner applies a ChangeAccess or GiveJob command.
func (a *applier) changeAccessOrOwner(c *pb.Command, r *pb.Result) *pb.Fault {
	var f *pb.Fault
	if c.GetGiveJob() == nil {
		f = access.ApplyChange(a.txn, c.GetChangeAccess())
	} else {
		f = a.giveJob(c.GetGiveJob(), r)
	}
	if f == nil {
		access.DeleteUnauthorizedKeys(a.txn, a.accessTable)
	}
	return f
}
