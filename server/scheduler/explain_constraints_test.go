package scheduler_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

// parseNodeOption parses one option of the node and set commands that describes a node's topology
// or stored data:
//
//	label=KEY:VALUE numa=0,0,1,1 island=x,x,y,y mig=3:1g.10gb (the last 3 devices are slices)
//	drained=yes|no unified=yes|no holds=ARTIFACT:GIB link=GIB_PER_SECOND
func parseNodeOption(t *testing.T, n *scheduler.Node, key, value string) bool {
	t.Helper()
	name, rest, _ := strings.Cut(value, ":")
	switch key {
	case "label":
		if n.Labels == nil {
			n.Labels = map[string]string{}
		}
		n.Labels[name] = rest
	case "unified":
		for i := range n.Devices {
			n.Devices[i].Unified = value == "yes"
		}
	case "numa":
		for i, word := range strings.Split(value, ",") {
			n.Devices[i].NUMA = int32(mustParseInt(t, word))
		}
	case "island":
		for i, word := range strings.Split(value, ",") {
			n.Devices[i].Island = word
		}
	case "mig":
		for i := len(n.Devices) - int(mustParseInt(t, name)); i < len(n.Devices); i++ {
			n.Devices[i].Profile = rest
			n.Devices[i].Memory, n.Devices[i].MemFree = 10<<30, 10<<30
		}
	case "drained":
		n.Drained = value == "yes"
	case "holds":
		n.Artifacts = append(slices.Clone(n.Artifacts), scheduler.InputArtifact{ID: name, Bytes: mustParseInt(t, rest) << 30})
	case "disk":
		n.Disk, n.DiskFree = mustParseInt(t, value)<<30, mustParseInt(t, value)<<30
	case "kept": // The value is an amount of the node's memory.
		n.MemReserved = mustParseInt(t, value) << 30
	case "taken": // The value is an amount of the node's disk space.
		n.DiskTaken = mustParseInt(t, value) << 30
		n.DiskFree -= n.DiskTaken
	case "engine":
		n.NoContainerRuntime = value != "yes"
	case "link":
		n.LinkRate = float64(mustParseInt(t, value) << 30)
	default:
		return false
	}
	return true
}

// parsePlacementOption parses one placement option of the job command:
//
//	where=EXPR within=L prefer=L spread=L skew=N near=JOB,.. apart=JOB,.. avoid=NODE,.. scatter=GROUP input=ARTIFACT:GIB,..
//
// EXPR consists of terms of the form key=a|b or key, joined by & (and) or ; (or). A ! negates a
// term.
func parsePlacementOption(t *testing.T, job *scheduler.Job, key, value string) bool {
	t.Helper()
	switch key {
	case "where":
		job.Where = parseExpr(value)
	case "within":
		job.Within = value
	case "prefer":
		job.Prefer = value
	case "onepernode":
		job.OnePerNode = true
	case "spread":
		job.Spread, job.Skew = value, max(1, job.Skew)
	case "skew":
		job.Skew = int32(mustParseInt(t, value))
	case "near":
		job.Near = strings.Split(value, ",")
	case "apart":
		job.Apart = strings.Split(value, ",")
	case "scatter":
		job.AntiAffinity, job.Group = true, value
	case "avoid":
		job.Avoid = strings.Split(value, ",")
	case "input":
		for _, word := range strings.Split(value, ",") {
			name, size, _ := strings.Cut(word, ":")
			job.Inputs = append(job.Inputs, scheduler.InputArtifact{ID: name, Bytes: mustParseInt(t, size) << 30})
		}
	case "saved":
		ranks, size, _ := strings.Cut(value, ":")
		job.Checkpoint = scheduler.CheckpointLocation{Bytes: mustParseInt(t, size) << 30}
		for _, nodes := range strings.Split(ranks, "/") {
			job.Checkpoint.Holders = append(job.Checkpoint.Holders, strings.Split(nodes, ","))
		}
	default:
		return false
	}
	return true
}

func parseExpr(s string) *scheduler.NodeExpr {
	for _, join := range []string{";", "&"} {
		parts := strings.Split(s, join)
		if len(parts) == 1 {
			continue
		}
		var group []scheduler.NodeExpr
		for _, part := range parts {
			group = append(group, *parseExpr(part))
		}
		if join == ";" {
			return &scheduler.NodeExpr{Any: group}
		}
		return &scheduler.NodeExpr{All: group}
	}
	if rest, not := strings.CutPrefix(s, "!"); not {
		return &scheduler.NodeExpr{Not: parseExpr(rest)}
	}
	key, values, some := strings.Cut(s, "=")
	m := &scheduler.LabelMatch{Key: key}
	if some {
		m.Values = strings.Split(values, "|")
	}
	return &scheduler.NodeExpr{Match: m}
}

// parseRoleOption parses one device option of a role: models=A+B, profile=1g.10gb or numa=yes.
func parseRoleOption(role *scheduler.Role, key, value string) bool {
	switch key {
	case "models":
		role.Task.Models = strings.Split(value, "+")
	case "profile":
		role.Task.Profile = value
	case "disk":
		gib, _ := strconv.ParseInt(value, 10, 64)
		role.Task.Disk = gib << 30
	case "whole":
		role.Task.WholeNode = value == "yes"
	case "image":
		role.Task.Image = value == "yes"
	case "numa":
		role.Task.NUMA = value == "yes"
	default:
		return false
	}
	return true
}

// addRack runs the command "rack ZONE/RACK COUNT NODE-OPTIONS", which adds nodes named RACK-1,
// RACK-2 and so on.
func (w *simulatedCluster) addRack(t *testing.T, words []string) {
	t.Helper()
	zone, rack, _ := strings.Cut(words[0], "/")
	for i := range mustParseInt(t, words[1]) {
		name := fmt.Sprintf("%s-%d", rack, i+1)
		w.nodes = append(w.nodes, parseNode(t, append([]string{name, "label=zone:" + zone, "label=rack:" + rack}, words[2:]...)))
	}
}
