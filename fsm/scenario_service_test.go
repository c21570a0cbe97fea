package fsm

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func init() {
	commandBuilders["replicas"] = func(_ *scenario, w scriptLine) *pb.Command { return replicasCommand(w) }
	commandBuilders["scale"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ScaleService{ScaleService: &pb.ScaleService{JobId: w.arg(0), ReplicasMin: int32(w.parseNumber("", 0, w.arg(1))),
			ReplicasMax: int32(w.parseNumber("", 0, w.arg(2))), User: w.set["user"]}}}
	}
	commandBuilders["key"] = func(_ *scenario, w scriptLine) *pb.Command {
		secret := sha256.Sum256([]byte(w.set["secret"]))
		return &pb.Command{Op: &pb.Command_CreateAccessKey{CreateAccessKey: &pb.CreateAccessKey{Key: &pb.AccessKey{Id: w.arg(0), Name: w.set["name"],
			SecretSha256: secret[:w.int64Option("hash", 32)], Queue: w.set["queue"], User: w.set["user"], ExpiresMs: w.int64Option("expires", 0), Limit: parseRateLimit(w.set["limit"]), Control: w.int64Option("control", 0) == 1}}}}
	}
	commandBuilders["unkey"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveAccessKey{RemoveAccessKey: &pb.RemoveAccessKey{Id: w.arg(0), User: w.set["user"]}}}
	}
	commandBuilders["charge"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChargeTokens{ChargeTokens: &pb.ChargeTokens{Charges: []*pb.TokenCharge{{Queue: w.arg(0), User: w.arg(1),
			Day: w.int64Option("day", 0), Requests: w.int64Option("requests", 1), PromptTokens: w.int64Option("prompt", 0), CompletionTokens: w.int64Option("completion", 0)}}}}}
	}
	commandBuilders["adapters"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeAdapterNames{ChangeAdapterNames: &pb.ChangeAdapterNames{JobId: w.arg(0), Add: splitList(w.set["add"]), Remove: splitList(w.set["remove"])}}}
	}
	queries["service"] = showService
	queries["gatewaynames"] = func(s *state.State, _ scriptLine) string {
		return formatLines(s.Services(), func(j *pb.Job) string {
			out := fmt.Sprintf("%s models=%v", j.Id, state.ModelNames(j.Spec))
			for _, a := range j.Serving.AdapterNames {
				out += " adapter=" + a.Name
			}
			for _, c := range j.Serving.Conflicts {
				out += fmt.Sprintf("; yields %s to %s", c.Name, c.Queue)
			}
			return out
		})
	}
	queries["keys"] = func(s *state.State, _ scriptLine) string {
		return formatLines(s.AccessKeys(), func(k *pb.AccessKey) string {
			out := fmt.Sprintf("%s %q of queue %q, user %q, until %d %s", k.Id, k.Name, k.Queue, k.User, k.ExpiresMs, formatRecord(k.Limit))
			if k.Control {
				out += " control"
			}
			return out
		})
	}
}

// parseRateLimit parses a per-minute rate limit of the form REQUESTS/TOKENS.
func parseRateLimit(text string) *pb.RateLimit {
	requests, tokens, ok := strings.Cut(text, "/")
	if !ok {
		return nil
	}
	return &pb.RateLimit{RequestsPerMin: scriptLine{}.parseNumber("", 0, requests), TokensPerMin: scriptLine{}.parseNumber("", 0, tokens)}
}

// parseServiceOptions parses the service options of a submit line into spec: replicas=MIN/MAX
// serve=PORT called=MODEL,... canary= surge= metric=NAME:TARGET drain= probe=KIND:PORT.
func parseServiceOptions(w scriptLine, spec *pb.JobSpec) {
	lower, upper, ok := strings.Cut(w.set["replicas"], "/")
	if !ok {
		return
	}
	if w.set["kind"] == "" {
		spec.Kind = pb.JobKind_JOB_KIND_SERVICE
	}
	v := &pb.ServiceSpec{ReplicasMin: int32(w.parseNumber("", 0, lower)), ReplicasMax: int32(w.parseNumber("", 0, upper)), Port: w.set["serve"],
		Models: splitList(w.set["called"]), DrainMs: w.int64Option("drain", 0)}
	if w.set["canary"] != "" || w.set["surge"] != "" {
		v.Rollout = &pb.RolloutSpec{Canary: w.int32Option("canary", 0), Surge: w.int32Option("surge", 0)}
	}
	if name, target, ok := strings.Cut(w.set["metric"], ":"); ok {
		v.Scale = &pb.ScaleSpec{Metric: name, MetricTarget: float64(w.parseNumber("", 0, target))}
	}
	if wrap, port, ok := strings.Cut(w.set["probe"], ":"); ok {
		v.Readiness = &pb.Probe{Port: port, Tcp: wrap == "tcp"}
		if strings.HasPrefix(wrap, "/") {
			v.Readiness.HttpPath = wrap
		}
	}
	spec.Service = v
}

// replicasCommand parses the script line `replicas SERVICE REVISION want= start= previous=
// retire=N,... stop=N,... rollout= back= reason=`.
func replicasCommand(w scriptLine) *pb.Command {
	numbered := func(text string) (ids []string) {
		for _, n := range splitList(text) {
			ids = append(ids, w.arg(0)+"_"+n)
		}
		return ids
	}
	return &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: w.arg(0), Revision: uint64(w.parseNumber("", 0, w.arg(1))),
		Replicas: w.int32Option("want", -1), Start: w.int32Option("start", 0), StartPrevious: w.int32Option("previous", 0), Retire: numbered(w.set["retire"]), Stop: numbered(w.set["stop"]),
		Rollout: pb.RolloutState(pb.RolloutState_value["ROLLOUT_STATE_"+strings.ToUpper(w.set["rollout"])]), Back: w.set["back"] != "", Reason: w.set["reason"]}}}
}

// showService prints a service and its unfinished replicas.
func showService(s *state.State, w scriptLine) string {
	j := s.FindJob(w.arg(0))
	if !state.IsService(j) {
		return "none\n"
	}
	v, spec := j.Serving, j.Spec.Service
	out := fmt.Sprintf("%s %s wants %d of %d to %d, revision=%d %s since %d, scaled=%d copies=%d unfinished=%d", j.Id, jobStateName(j), v.Replicas, spec.ReplicasMin,
		spec.ReplicasMax, v.Revision, state.EnumText(v.Rollout), v.RolloutSinceMs, v.ScaledMs, j.Copies, j.CopiesUnfinished)
	if v.Previous != nil {
		out += fmt.Sprintf(" previous=%d", v.PreviousRevision)
	}
	if v.FailedRevision > 0 {
		out += fmt.Sprintf(" failed=%d", v.FailedRevision)
	}
	if v.Reason != "" {
		out += ": " + v.Reason
	}
	out += "\n"
	for r := range s.Replicas(j.Id) {
		out += fmt.Sprintf("  %s %s revision=%d ready=%t", r.Id, jobStateName(r), r.Replica.Revision, r.Replica.Ready)
		if r.Replica.ReadyMs > 0 {
			out += fmt.Sprintf(" since %d", r.Replica.ReadyMs)
		}
		if r.Replica.RetireMs > 0 {
			out += fmt.Sprintf(" retires=%d/%d", r.Replica.RetireMs, r.Replica.RetireIndex)
		}
		if r.Replica.Reason != "" {
			out += ": " + r.Replica.Reason
		}
		out += "\n"
	}
	return out
}

// drawServiceOrOtherCommand generates a random command, usually one that affects a service.
func drawServiceOrOtherCommand(t *rapid.T, s *state.State) *pb.Command {
	if s.Index() < 3 {
		return drawNode(t, s)
	}
	return rapid.SampledFrom([]func(*rapid.T, *state.State) *pb.Command{
		drawReplicas, drawReplicas, drawReplicas, drawPlan, drawPlan, drawPlan, drawPlan, drawReport, drawReport, drawReport,
		drawService, drawEvict, drawLoseTasks, drawNodeState, drawNode, drawArtifact, drawStop, drawUncommonCommand,
	}).Draw(t, "kind")(t, s)
}

// drawService generates a random command that submits or updates a service, or occasionally changes
// an API key.
func drawService(t *rapid.T, s *state.State) *pb.Command {
	w := scriptLine{set: map[string]string{}}
	switch rapid.IntRange(0, 7).Draw(t, "serves") {
	case 0:
		lower := rapid.IntRange(0, 2).Draw(t, "least")
		w.args = []string{"s", fmt.Sprint(lower), fmt.Sprint(lower + rapid.IntRange(0, 2).Draw(t, "more"))}
		return commandBuilders["scale"](nil, w)
	case 1:
		w.args = []string{fmt.Sprintf("k%d", rapid.IntRange(1, 3).Draw(t, "key"))}
		w.set["name"], w.set["queue"] = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "name"), rapid.SampledFrom([]string{"", "q", "default"}).Draw(t, "queue")
		return commandBuilders[rapid.SampledFrom([]string{"key", "key", "unkey"}).Draw(t, "verb")](nil, w)
	case 2:
		w.args, w.set["prompt"] = []string{"default", "ann"}, "7"
		return commandBuilders["charge"](nil, w)
	}
	return drawServiceSpec(t)
}

func drawServiceSpec(t *rapid.T) *pb.Command {
	w := scriptLine{args: []string{"s"}, set: map[string]string{"ports": "http", "update": "1"}}
	w.set["replicas"] = rapid.SampledFrom([]string{"1/2", "0/2", "2/3", "2/1"}).Draw(t, "replicas")
	w.set["cpu"] = fmt.Sprint(rapid.IntRange(1, 3).Draw(t, "cpu") * 100)
	w.set["count"] = rapid.SampledFrom([]string{"1", "1", "2"}).Draw(t, "count")
	if drawWithProbability(t, 30) {
		w.set["canary"] = "1"
	}
	if drawWithProbability(t, 30) {
		w.set["in"] = "a"
	}
	return submitCommand(w)
}

// drawReplicas generates a random ChangeReplicas command, usually one that a real leader could
// propose.
func drawReplicas(t *rapid.T, s *state.State) *pb.Command {
	c := &pb.ChangeReplicas{JobId: "s-1", Replicas: int32(rapid.IntRange(-1, 3).Draw(t, "want")), Reason: "it is drawn"}
	for j := range s.Services() {
		c.JobId, c.Revision = j.Id, j.Serving.Revision
	}
	if c.Revision == 0 {
		return drawService(t, s)
	}
	if drawWithProbability(t, 60) {
		c.Replicas = -1
	}
	c.Start = int32(rapid.IntRange(0, 2).Draw(t, "start"))
	for r := range s.Replicas(c.JobId) {
		switch n := rapid.IntRange(1, 100).Draw(t, "goes"); {
		case n <= 20:
			c.Retire = append(c.Retire, r.Id)
		case n <= 30:
			c.Stop = append(c.Stop, r.Id)
		}
	}
	if previous := s.Job(c.JobId).Serving.Previous; previous != nil || drawWithProbability(t, 5) {
		c.Back, c.StartPrevious = drawWithProbability(t, 20), int32(rapid.IntRange(0, 1).Draw(t, "previous"))
	}
	if drawWithProbability(t, 20) {
		c.Rollout = pb.RolloutState(rapid.IntRange(1, 3).Draw(t, "rollout"))
	}
	if drawWithProbability(t, 5) {
		c.Revision++
	}
	return &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: c}}
}
