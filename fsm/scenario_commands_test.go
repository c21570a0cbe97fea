package fsm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// scriptLine is a parsed script line: a command name, arguments and key=value options. An
// underscore in a value stands for a space.
type scriptLine struct {
	verb string
	rest string // the text after the command name
	args []string
	set  map[string]string
}

func parseScriptLine(line string) scriptLine {
	w := scriptLine{set: map[string]string{}}
	_, w.rest, _ = strings.Cut(line, " ")
	for i, f := range strings.Fields(line) {
		key, value, pair := strings.Cut(f, "=")
		switch {
		case i == 0:
			w.verb = f
		case pair:
			w.set[key] = strings.ReplaceAll(value, "_", " ")
		default:
			w.args = append(w.args, f)
		}
	}
	return w
}

func (w scriptLine) arg(i int) string {
	if i < len(w.args) {
		return w.args[i]
	}
	return ""
}

// parseNumber parses an integer with an optional suffix k, M or G.
func (w scriptLine) parseNumber(key string, missing int64, text string) int64 {
	if key != "" {
		text = w.set[key]
	}
	if text == "" {
		return missing
	}
	unit := int64(1)
	for suffix, u := range map[string]int64{"k": 1e3, "M": 1e6, "G": 1e9} {
		if strings.HasSuffix(text, suffix) {
			text, unit = strings.TrimSuffix(text, suffix), u
		}
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		panic(fmt.Sprintf("%q is no number", text))
	}
	return n * unit
}

func (w scriptLine) int64Option(key string, missing int64) int64 {
	return w.parseNumber(key, missing, "")
}

func (w scriptLine) int32Option(key string, missing int32) int32 {
	return int32(w.parseNumber(key, int64(missing), ""))
}

// commandBuilders maps each script command to a function that builds the state machine command.
var commandBuilders = map[string]func(*scenario, scriptLine) *pb.Command{
	"init": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: w.arg(0), Name: "test",
			StateVersion: uint32(w.int64Option("version", StateVersion)), PrivateDefaultOutputs: w.set["outputs"] == "private"}}}}
	},
	"raise": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_RaiseVersion{RaiseVersion: &pb.RaiseVersion{Version: uint32(w.parseNumber("", 0, w.arg(0)))}}}
	},
	"backup-taken": func(*scenario, scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: &pb.ChangeCluster{Saved: true}}}
	},
	"content-key": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: &pb.ChangeCluster{ContentKeyEpoch: uint64(w.parseNumber("", 0, w.arg(0)))}}}
	},
	"submit":    func(_ *scenario, w scriptLine) *pb.Command { return submitCommand(w) },
	"node":      nodeCommandWithHooks,
	"plan":      func(_ *scenario, w scriptLine) *pb.Command { return planCommand(w) },
	"report":    func(_ *scenario, w scriptLine) *pb.Command { return reportCommand(w) },
	"nodestate": func(_ *scenario, w scriptLine) *pb.Command { return nodeStateCommand(w) },
	"stop": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: w.arg(0), User: w.set["user"], Reason: w.set["reason"],
			Failed: w.set["failed"] != ""}}}
	},
	"lose": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_LoseTasks{LoseTasks: &pb.LoseTasks{NodeId: w.arg(0), TaskIds: w.args[1:], Reason: "silent"}}}
	},
	"remark": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_Remark{Remark: &pb.Remark{TaskId: w.arg(0), Kind: w.arg(1), Message: w.arg(2)}}}
	},
	"remove": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: w.arg(0)}}}
	},
	"token": func(_ *scenario, w scriptLine) *pb.Command {
		secret := sha256.Sum256([]byte(w.set["secret"]))
		return &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: &pb.JoinToken{Id: w.arg(0), SecretSha256: secret[:],
			Role: parseMemberRole(w.set["role"]), ExpiresMs: w.int64Option("expires", 0)}}}}
	},
	"join": func(_ *scenario, w scriptLine) *pb.Command {
		secret := sha256.Sum256([]byte(w.set["secret"]))
		return &pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: w.arg(0), SecretSha256: secret[:],
			Role: parseMemberRole(w.set["role"]), MemberId: w.set["member"]}}}
	},
	"collect": func(_ *scenario, w scriptLine) *pb.Command {
		var expired []*pb.ArtifactRef
		for _, text := range splitList(w.set["versions"]) {
			expired = append(expired, parseArtifactRef(text))
		}
		return &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{JobIds: splitList(w.set["of"]), JobsFinishedBeforeMs: w.int64Option("jobs", 0), RequestsBeforeMs: w.int64Option("requests", 0),
			TokensExpiredBeforeMs: w.int64Option("tokens", 0), Limit: w.int32Option("limit", 0), RequestsMost: w.int32Option("keys", 0), UsageBeforeDay: w.int64Option("day", 0),
			ReservationsEndedBeforeMs: w.int64Option("reservations", 0), ExpiredVersions: expired}}}
	},
	"verify": func(k *scenario, w scriptLine) *pb.Command {
		index := uint64(w.parseNumber("", 0, w.arg(0)))
		hash, _ := k.fsm.HashAt(index)
		if w.arg(1) == "wrong" {
			hash[0] ^= 1
		}
		return &pb.Command{Op: &pb.Command_VerifyHash{VerifyHash: &pb.VerifyHash{Index: index, Hash: hash[:]}}}
	},
	"queues":    func(_ *scenario, w scriptLine) *pb.Command { return queuesCommand(w) },
	"policy":    func(_ *scenario, w scriptLine) *pb.Command { return policyCommand(w) },
	"reserve":   func(_ *scenario, w scriptLine) *pb.Command { return reserveCommand(w) },
	"unreserve": func(_ *scenario, w scriptLine) *pb.Command { return unreserveCommand(w) },
	"fire": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_FireCron{FireCron: &pb.FireCron{JobId: w.arg(0), DueMs: w.parseNumber("", 0, w.arg(1))}}}
	},
	"drain":   func(_ *scenario, w scriptLine) *pb.Command { return drainCommand(w, true) },
	"undrain": func(_ *scenario, w scriptLine) *pb.Command { return drainCommand(w, false) },
	"lapse": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_LapseClaims{LapseClaims: &pb.LapseClaims{JobIds: w.args}}}
	},
	"keeplogs": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_KeepLogs{KeepLogs: &pb.KeepLogs{JobId: w.arg(0), Epoch: uint64(w.parseNumber("", 0, w.arg(1)))}}}
	},
	"secret": func(_ *scenario, w scriptLine) *pb.Command {
		set := &pb.Secret{Queue: w.set["queue"], Name: w.arg(0), Version: uint64(w.int64Option("version", 1)), Sealed: []byte("sealed")}
		return &pb.Command{Op: &pb.Command_ChangeSecrets{ChangeSecrets: &pb.ChangeSecrets{User: w.set["user"], Set: set}}}
	},
	"unsecret": func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeSecrets{ChangeSecrets: &pb.ChangeSecrets{RemoveQueue: w.set["queue"], RemoveName: w.arg(0)}}}
	},
	"unknown": func(*scenario, scriptLine) *pb.Command { return &pb.Command{} },
}

func parseMemberRole(text string) pb.MemberRole {
	return pb.MemberRole(pb.MemberRole_value["MEMBER_ROLE_"+strings.ToUpper(text)])
}

// parseResources parses the options cpu, mem, disk, gpus, share, gmem and model.
func parseResources(w scriptLine) *pb.Resources {
	return &pb.Resources{CpuMilli: w.int64Option("cpu", 0), MemoryBytes: w.int64Option("mem", 0), Gpus: w.int32Option("gpus", 0), GpuShareMilli: w.int32Option("share", 0),
		GpuMemoryBytes: w.int64Option("gmem", 0), GpuModel: w.set["model"], DiskBytes: w.int64Option("disk", 0)}
}

// submitCommand parses `submit NAME count= cpu= ...`. The option role=NAME:COUNT adds a role that
// differs from the first only in its name and task count.
func submitCommand(w scriptLine) *pb.Command {
	spec := &pb.JobSpec{Name: w.arg(0), GenerateName: w.set["generate"], Queue: w.set["queue"], Retries: w.int32Option("retries", 0),
		Priority: w.int32Option("priority", 50), Kind: pb.JobKind(w.int32Option("kind", 1))}
	if w.set["norole"] == "" {
		spec.Roles = append(spec.Roles, &pb.RoleSpec{Name: "worker", Count: w.int32Option("count", 1), Command: []string{"true"}, Resources: parseResources(w), Image: w.set["image"]})
	}
	if w.set["ports"] != "" {
		spec.Roles[0].Ports = strings.Split(w.set["ports"], ",")
	}
	if name, count, ok := strings.Cut(w.set["role"], ":"); ok {
		n, _ := strconv.Atoi(count)
		spec.Roles = append(spec.Roles, &pb.RoleSpec{Name: name, Count: int32(n), Command: []string{"true"}, Resources: parseResources(w), Auxiliary: w.set["auxiliary"] != ""})
	}
	if w.set["secret"] != "" {
		spec.Roles[0].Secrets = []*pb.SecretUse{{Name: "TOKEN", Secret: w.set["secret"]}}
	}
	if spec.Spares = w.int32Option("spares", 0); spec.Spares > 0 {
		spec.OnFailure = pb.OnFailure_ON_FAILURE_REPLACE
	}
	parseSchedulingOptions(w, spec)
	parseResumeOptions(w, spec)
	parseInputsAndOutputs(w, spec)
	parseServiceOptions(w, spec)
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: w.set["req"], Spec: spec, User: w.set["user"], Update: w.set["update"] != ""}}}
}

// nodeCommand parses the script line `node ID name= cpu= mem= gpus=ID[:HEALTH],... gmem= ports=A-B
// boot= unfit= rack= logstore= model= unified=`.
func nodeCommand(w scriptLine) *pb.Command {
	n := &pb.Node{Id: w.arg(0), Name: w.arg(0) + "-host", Addr: w.arg(0) + ".example:7301", BootId: w.set["boot"], Unfit: w.set["unfit"],
		CpuMilli: w.int64Option("cpu", 4000), MemoryBytes: w.int64Option("mem", 64e9), PortMin: 20000, PortMax: 20009,
		TaskDiskBytes: w.int64Option("disk", 0), DiskTakenBytes: w.int64Option("taken", 0), LogStore: w.set["logstore"] != ""}
	if w.set["rack"] != "" {
		n.Labels = map[string]string{"rack": w.set["rack"]}
	}
	if kind, told := w.set["engine"]; told {
		n.Engine = &pb.ContainerEngine{Kind: strings.TrimPrefix(kind, "none")}
	}
	if hook := w.set["fails"]; hook != "" {
		n.HookFailure = &pb.HookFailure{Hook: pb.Hook(pb.Hook_value["HOOK_"+strings.ToUpper(strings.ReplaceAll(hook, " ", "_"))]), Message: "the " + hook + " failed"}
	}
	if w.set["leaves"] != "" {
		n.Departure = &pb.Departure{DeadlineMs: w.int64Option("leaves", 0), Reason: "spot preemption"}
	}
	if w.set["name"] != "" {
		n.Name = w.set["name"]
	}
	if from, to, ok := strings.Cut(w.set["ports"], "-"); ok {
		n.PortMin, n.PortMax = int32(w.parseNumber("", 0, from)), int32(w.parseNumber("", 0, to))
	}
	if w.set["gpus"] != "" {
		for i, id := range strings.Split(w.set["gpus"], ",") {
			id, health, _ := strings.Cut(id, ":")
			if health == "" {
				health = "OK"
			}
			n.Devices = append(n.Devices, &pb.Device{Id: id, Kind: "gpu", Model: cmp.Or(w.set["model"], "H100"), MemoryBytes: w.int64Option("gmem", 80e9), Index: int32(i),
				MigProfile: w.set["mig"], UnifiedMemory: w.set["unified"] != "",
				Health: pb.DeviceHealth(pb.DeviceHealth_value["DEVICE_HEALTH_"+health])})
		}
	}
	return &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}}
}

// reportCommand parses the script line `report NODE STATE TASK... exit= signal= reason= epoch=`.
func reportCommand(w scriptLine) *pb.Command {
	c := &pb.ReportTasks{NodeId: w.arg(0)}
	for _, id := range w.args[2:] {
		epoch := w.int64Option("epoch", -1)
		if epoch < 0 {
			_, rest, _ := strings.Cut(id, ".e")
			text, _, _ := strings.Cut(rest, ".")
			epoch, _ = strconv.ParseInt(text, 10, 64)
		}
		c.Reports = append(c.Reports, &pb.TaskReport{TaskId: id, Epoch: uint64(epoch), State: pb.TaskState(pb.TaskState_value["TASK_STATE_"+w.args[1]]),
			ExitCode: w.int32Option("exit", 0), Signal: w.int32Option("signal", 0), Reason: w.set["reason"], StartedMs: w.int64Option("started", 0), EndedMs: w.int64Option("ended", 0),
			ResumeFailed: w.set["resumefailed"] != "", Answers: w.set["answers"] != "", Blameless: w.set["blameless"] != "", Unkept: w.set["unkept"],
			EndKind:  pb.EndKind(pb.EndKind_value["END_KIND_"+strings.ReplaceAll(w.set["kind"], " ", "_")]),
			GpuMeter: meterOption(w),
			Listens:  w.set["listens"] != "", BadCopyNodeIds: strings.FieldsFunc(w.set["badcopies"], func(r rune) bool { return r == ',' })})
	}
	return &pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: c}}
}

func nodeStateCommand(w scriptLine) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: w.arg(0),
		State: pb.NodeState(pb.NodeState_value["NODE_STATE_"+w.arg(1)]), Reason: w.set["reason"]}}}
}

// nodeCommandWithHooks is like nodeCommand. The option hooks=TASK@MS,... also reports a failed epilog
// for each task, or a failed prolog with hook=prolog.
func nodeCommandWithHooks(s *scenario, w scriptLine) *pb.Command {
	c := nodeCommand(w)
	n := c.GetRegisterNode().Node
	n.HasTaskHooks = w.set["hook"] != ""
	for entry := range strings.FieldsFuncSeq(w.set["hooks"], func(r rune) bool { return r == ',' }) {
		task, ms, _ := strings.Cut(strings.ReplaceAll(entry, " ", "_"), "@")
		jobID, _, _ := strings.Cut(task, ".")
		st := s.fsm.State()
		failure := &pb.HookFailure{Hook: pb.Hook_HOOK_EPILOG, Message: "the epilog of " + jobID + " failed", TaskId: task,
			JobKey: state.HookJobKey(state.HookRoot(st.Job, st.Job(jobID)))}
		if w.set["hook"] == "prolog" {
			failure.Hook = pb.Hook_HOOK_PROLOG
			failure.Message = "the prolog of " + jobID + " failed"
		}
		failure.FailedMs, _ = strconv.ParseInt(ms, 10, 64)
		n.HookFailures = append(n.HookFailures, failure)
	}
	if len(n.HookFailures) > 0 {
		if n.HookFailure != nil {
			n.HookFailures = append(n.HookFailures, n.HookFailure)
		}
		n.HookFailure = n.HookFailures[0]
	}
	return c
}
