package jobview

import (
	"cmp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// This file formats services and replicas as text. The functions return strings and print nothing.

// IsService reports whether a job is a service, as opposed to a replica.
func IsService(j *pb.Job) bool { return j.GetServing() != nil }

// IsReplica reports whether a job is a replica of a service.
func IsReplica(j *pb.Job) bool { return j.GetReplica() != nil }

// FormatReplicaRange formats a service's replica range, such as "2 replicas" or "1 to 8 replicas".
func FormatReplicaRange(v *pb.ServiceSpec) string {
	low, high := v.GetReplicasMin(), v.GetReplicasMax()
	if low == high {
		return humanize.Plural(int(high), "replica")
	}
	return strings.Replace(jobspec.FormatReplicas(low, high), "..", " to ", 1) + " replicas"
}

// replicaCounts counts the listed replicas of a service by state.
type replicaCounts struct {
	Ready, starting, pending, retiring int
	unready                            int    // replicas that were ready before, such as paused engines
	pendingReason                      string // reason of the first pending replica
}

// CountReplicaStates counts the replicas of a service by their state.
func CountReplicaStates(replicas []*pb.JobView) (s replicaCounts) {
	for _, v := range replicas {
		job := v.GetJob()
		switch {
		case client.Finished(job.GetState()):
		case job.GetReplica().GetRetireMs() > 0 || job.GetStopRequested():
			s.retiring++
		case job.GetReplica().GetReady():
			s.Ready++
		case job.GetState() == pb.JobState_JOB_STATE_PENDING:
			s.pending++
			s.pendingReason = cmp.Or(s.pendingReason, v.WaitingReason)
		case job.GetReplica().GetReadyMs() > 0:
			s.unready++
		default:
			s.starting++
		}
	}
	return s
}

// FormatRequestRate formats a service's request rate, such as "12.4/s", or "-" if there is no
// traffic.
func FormatRequestRate(v *pb.ServiceView) string {
	if v.GetRequestsPerS() <= 0 {
		return "-"
	}
	return clibase.FormatMetricValue(RoundForDisplay(v.GetRequestsPerS())) + "/s"
}

// RoundForDisplay rounds v to one decimal place, or to an integer if v is at least 100.
func RoundForDisplay(v float64) float64 {
	if v >= 100 {
		return float64(int(v + 0.5))
	}
	return float64(int(v*10+0.5)) / 10
}

// FormatReplicaStatus describes whether a replica is starting, ready or draining.
func FormatReplicaStatus(job *pb.Job) string {
	r := job.GetReplica()
	switch {
	case r.GetRetireMs() > 0:
		return "draining requests"
	case r.GetReady():
		return "ready"
	}
	return cmp.Or(r.GetReason(), "starting")
}

// MergeReplicasIntoServices returns the jobs with the tasks, progress and allocations of each
// replica merged into the replica's service. Ranks are renumbered as replica number * tasks per
// replica + rank. replicas holds the original replica views by service ID.
func MergeReplicasIntoServices(views []*pb.JobView) (jobs []*pb.JobView, replicas map[string][]*pb.JobView) {
	services := map[string]*pb.JobView{}
	replicas = map[string][]*pb.JobView{}
	for _, v := range views {
		if !IsService(v.GetJob()) {
			continue
		}
		services[v.Job.Id] = &pb.JobView{Job: v.Job, Service: v.Service, WaitingReason: v.WaitingReason}
	}
	for _, v := range views {
		job := v.GetJob()
		merged := services[job.GetParent()]
		switch {
		case services[job.GetId()] != nil:
			jobs = append(jobs, services[job.GetId()])
		case merged == nil || !IsReplica(job):
			jobs = append(jobs, v)
		default:
			replicas[job.Parent] = append(replicas[job.Parent], v)
			first := int32(0)
			if n, err := strconv.Atoi(job.Id[strings.LastIndexByte(job.Id, '_')+1:]); err == nil {
				_, tasks := CountJobTasks(v)
				first = int32(n * tasks)
			}
			for _, t := range v.Tasks {
				t = proto.CloneOf(t)
				t.Rank += first
				merged.Tasks = append(merged.Tasks, t)
			}
			for _, p := range v.Progress {
				p = proto.CloneOf(p)
				p.Rank += first
				merged.Progress = append(merged.Progress, p)
			}
			merged.Allocations = append(merged.Allocations, v.Allocations...)
		}
	}
	return jobs, replicas
}
