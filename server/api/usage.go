package api

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxLiveUsageDays limits how many past days the usage of a live allocation is spread over. The
// state machine retains usage records for the same number of days.
const maxLiveUsageDays = 400

// usageDays returns the usage in a range of days, sorted by day, queue and user. The state has only
// the usage of released allocations, so usageDays adds the usage of live allocations up to nowMS.
func usageDays(st *state.State, fromDay, toDay, nowMS int64) []*pb.UsageDay {
	type key struct {
		day         int64
		queue, user string
	}
	rows := map[key]*pb.UsageDay{}
	today := nowMS / dayMS
	for held := range st.Allocations() {
		job := st.Job(held.JobId)
		gpuMilli := held.GpusBlockedMilli
		for _, g := range held.Devices {
			gpuMilli += int64(g.ShareMilli)
		}
		if job == nil || held.BillingEnded || gpuMilli == 0 && held.CpuMilli == 0 {
			continue
		}
		models := state.AppendModelShares(nil, held, st.Account(held.NodeId))
		for day := max(fromDay, held.GrantedMs/dayMS, today-maxLiveUsageDays); day <= min(toDay, today); day++ {
			ms := min(nowMS, (day+1)*dayMS) - max(held.GrantedMs, day*dayMS)
			if ms <= 0 {
				continue
			}
			k := key{day, state.JobQueue(job.Spec), job.User}
			if rows[k] == nil {
				rows[k] = &pb.UsageDay{Day: day, Queue: k.queue, User: k.user}
			}
			addResourceTime(rows[k], state.SaturatingMul(gpuMilli, ms), state.SaturatingMul(held.CpuMilli, ms))
			for _, m := range models {
				rows[k].GpuModels = state.AddModelUsage(rows[k].GpuModels, &pb.GpuModelUsage{Model: m.Model, AllocatedMilliMs: state.SaturatingMul(m.Granted+m.Blocked, ms)})
			}
		}
	}
	for stored := range st.UsageDays(fromDay) {
		if stored.Day > toDay {
			break
		}
		k := key{stored.Day, stored.Queue, stored.User}
		if live := rows[k]; live != nil {
			stored = proto.CloneOf(stored) // records in the state must not be modified
			addResourceTime(stored, live.GpuMilliMs, live.CpuMilliMs)
			for _, m := range live.GpuModels {
				stored.GpuModels = state.AddModelUsage(stored.GpuModels, m)
			}
		}
		rows[k] = withUnknownModel(stored)
	}
	return slices.SortedFunc(maps.Values(rows), func(a, b *pb.UsageDay) int {
		return cmp.Or(cmp.Compare(a.Day, b.Day), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.User, b.User))
	})
}

func addResourceTime(u *pb.UsageDay, gpuMilliMS, cpuMilliMS int64) {
	u.GpuMilliMs, u.CpuMilliMs = state.SaturatingAdd(u.GpuMilliMs, gpuMilliMS), state.SaturatingAdd(u.CpuMilliMs, cpuMilliMS)
}

// withUnknownModel returns u with an entry for the GPU time that has no recorded model. Such time
// was charged before state version 8.
func withUnknownModel(u *pb.UsageDay) *pb.UsageDay {
	rest := u.GpuMilliMs
	for _, m := range u.GpuModels {
		rest = max(rest-m.AllocatedMilliMs, 0)
	}
	if rest == 0 {
		return u
	}
	u = state.CopyUsageDay(u)
	u.GpuModels = state.AddModelUsage(u.GpuModels, &pb.GpuModelUsage{AllocatedMilliMs: rest})
	return u
}
