package controller

import (
	"math"
	"time"

	"llmos/server/scheduler"
	"llmos/server/usageforecast"
)

// Defaults for the scheduler configuration settings that the controller applies itself.
const (
	defaultUsageHalfLife   = 7 * 24 * time.Hour
	defaultElasticInterval = time.Minute
	dayMS                  = int64(24 * time.Hour / time.Millisecond)
)

// orderByName and backfillByName map the names in the scheduler configuration to scheduler
// policies.
var (
	orderByName = map[string]scheduler.OrderPolicy{"fair": scheduler.OrderFair, "fifo": scheduler.OrderFIFO, "las": scheduler.OrderIndex}

	backfillByName = map[string]scheduler.BackfillPolicy{"easy": scheduler.BackfillEASY, "conservative": scheduler.BackfillConservative,
		"none": scheduler.BackfillNone}
)

// schedulerPolicy returns the scheduler policy that follows from the replicated scheduler configuration.
func (c *Controller) schedulerPolicy() scheduler.Policy {
	config := c.st.SchedulerConfig()
	batch := usageforecast.MaxBatchWithin(&c.planning.passCost, targetPassDuration.Seconds(), maxGangsPerPlan)
	return scheduler.Policy{
		Order:           orderByName[config.GetOrder()],
		Backfill:        backfillByName[config.GetBackfill()],
		NoPreempt:       config.GetNoPreempt(),
		HoldAfterMS:     config.GetHoldAfterMs(),
		MinRunMS:        config.GetMinRunMs(),
		RestartMS:       config.GetRestartMs(),
		ClaimMS:         config.GetClaimMs(),
		MaxReservations: int(max(config.GetReservationsMax(), 0)),
		MaxGangs:        max(minGangsPerPlan, batch),
	}
}

// decayedUsageCache caches the exponentially decayed average share of the cluster that each user
// consumed in each queue. The values change slowly and are recomputed every usageRefreshInterval.
type decayedUsageCache struct {
	computedAt time.Duration
	valid      bool
	usage      []scheduler.PastUsage
}

const usageRefreshInterval = time.Minute

// usageHalfLife returns the half-life of past usage for fair share, or 0 if past usage is ignored.
func (c *Controller) usageHalfLife() time.Duration {
	switch ms := c.st.SchedulerConfig().GetUsageHalfLifeMs(); {
	case ms < 0:
		return 0
	case ms > 0:
		return time.Duration(ms) * time.Millisecond
	}
	return defaultUsageHalfLife
}

// usageWindowHours returns the effective length of the decay window: constant usage for this many
// hours equals its decayed sum.
func (c *Controller) usageWindowHours() float64 { return c.usageHalfLife().Hours() / math.Ln2 }

// decayedUsage returns decayed past usage as fractions of the cluster's GPU capacity, or of its CPU
// capacity if the cluster has no GPUs.
func (c *Controller) decayedUsage(nodes []scheduler.Node) []scheduler.PastUsage {
	p := &c.pastUsageCache
	if p.valid && c.now-p.computedAt < usageRefreshInterval {
		return p.usage
	}
	p.computedAt, p.valid, p.usage = c.now, true, nil
	halfLife := float64(c.usageHalfLife().Milliseconds())
	capacity := scheduler.TotalCapacity(nodes)
	if halfLife == 0 || (capacity.Share == 0 && capacity.CPU == 0) {
		return nil
	}
	window := halfLife / math.Ln2
	nowMS := c.wallClockMS()
	const halfLivesMax = 20 // older usage has negligible weight
	from := (nowMS - int64(halfLivesMax*halfLife)) / dayMS
	index := map[[2]string]int{}
	for u := range c.st.UsageDays(max(0, from)) {
		middle := float64(nowMS - (u.Day*dayMS + dayMS/2))
		weight := math.Exp2(-max(0, middle) / halfLife)
		part := float64(u.CpuMilliMs) / float64(max(1, capacity.CPU))
		if capacity.Share > 0 {
			part = float64(u.GpuMilliMs) / float64(capacity.Share)
		}
		key := [2]string{u.Queue, u.User}
		at, known := index[key]
		if !known {
			at = len(p.usage)
			index[key] = at
			p.usage = append(p.usage, scheduler.PastUsage{Queue: u.Queue, User: u.User})
		}
		p.usage[at].Fraction += weight * part / window
	}
	return p.usage
}
