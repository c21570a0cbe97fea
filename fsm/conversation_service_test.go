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
	commands["replicas"] = func(_ *talk, w words) *pb.Command { return replicasCommand(w) }
	commands["scale"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_ScaleService{ScaleService: &pb.ScaleService{JobId: w.arg(0), ReplicasMin: int32(w.number("", 0, w.arg(1))),
			ReplicasMax: int32(w.number("", 0, w.arg(2))), User: w.set["user"]}}}
	}
	commands["key"] = func(_ *talk, w words) *pb.Command {
		secret := sha256.Sum256([]byte(w.set["secret"]))
		return &pb.Command{Op: &pb.Command_CreateAccessKey{CreateAccessKey: &pb.CreateAccessKey{Key: &pb.AccessKey{Id: w.arg(0), Name: w.set["name"],
			SecretSha256: secret[:w.n("hash", 32)], Queue: w.set["queue"], User: w.set["user"], ExpiresMs: w.n("expires", 0), Limit: rateOf(w.set["limit"]), Control: w.n("control", 0) == 1}}}}
	}
	commands["unkey"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_RemoveAccessKey{RemoveAccessKey: &pb.RemoveAccessKey{Id: w.arg(0), User: w.set["user"]}}}
	}
	commands["charge"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChargeTokens{ChargeTokens: &pb.ChargeTokens{Charges: []*pb.TokenCharge{{Queue: w.arg(0), User: w.arg(1),
			Day: w.n("day", 0), Requests: w.n("requests", 1), PromptTokens: w.n("prompt", 0), CompletionTokens: w.n("completion", 0)}}}}}
	}
	commands["adapters"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_ChangeAdapterNames{ChangeAdapterNames: &pb.ChangeAdapterNames{JobId: w.arg(0), Add: list(w.set["add"]), Remove: list(w.set["remove"])}}}
	}
	shows["service"] = showService
	shows["gatewaynames"] = func(s *state.State, _ words) string {
		return lines(s.Services(), func(j *pb.Job) string {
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
	shows["keys"] = func(s *state.State, _ words) string {
		return lines(s.AccessKeys(), func(k *pb.AccessKey) string {
			out := fmt.Sprintf("%s %q of queue %q, user %q, until %d %s", k.Id, k.Name, k.Queue, k.User, k.ExpiresMs, plain(k.Limit))
			if k.Control {
				out += " control"
			}
			return out
		})
	}
}

// rateOf parses a per-minute rate limit of the form REQUESTS/TOKENS.
func rateOf(text string) *pb.RateLimit {
	requests, tokens, ok := strings.Cut(text, "/")
	if !ok {
		return nil
	}
	return &pb.RateLimit{RequestsPerMin: words{}.number("", 0, requests), TokensPerMin: words{}.number("", 0, tokens)}
}

// serves parses the service options of a submit line into spec: replicas=MIN/MAX serve=PORT
// called=MODEL,... canary= surge= metric=NAME:TARGET drain= probe=KIND:PORT.
func serves(w words, spec *pb.JobSpec) {
	lower, upper, ok := strings.Cut(w.set["replicas"], "/")
	if !ok {
		return
	}
	if w.set["kind"] == "" {
		spec.Kind = pb.JobKind_JOB_KIND_SERVICE
	}
	v := &pb.ServiceSpec{ReplicasMin: int32(w.number("", 0, lower)), ReplicasMax: int32(w.number("", 0, upper)), Port: w.set["serve"],
		Models: list(w.set["called"]), DrainMs: w.n("drain", 0)}
	if w.set["canary"] != "" || w.set["surge"] != "" {
		v.Rollout = &pb.RolloutSpec{Canary: w.n32("canary", 0), Surge: w.n32("surge", 0)}
	}
	if name, target, ok := strings.Cut(w.set["metric"], ":"); ok {
		v.Scale = &pb.ScaleSpec{Metric: name, MetricTarget: float64(w.number("", 0, target))}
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
func replicasCommand(w words) *pb.Command {
	numbered := func(text string) (ids []string) {
		for _, n := range list(text) {
			ids = append(ids, w.arg(0)+"_"+n)
		}
		return ids
	}
	return &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: w.arg(0), Revision: uint64(w.number("", 0, w.arg(1))),
		Replicas: w.n32("want", -1), Start: w.n32("start", 0), StartPrevious: w.n32("previous", 0), Retire: numbered(w.set["retire"]), Stop: numbered(w.set["stop"]),
		Rollout: pb.RolloutState(pb.RolloutState_value["ROLLOUT_STATE_"+strings.ToUpper(w.set["rollout"])]), Back: w.set["back"] != "", Reason: w.set["reason"]}}}
}

// showService prints a service and its unfinished replicas.
func showService(s *state.State, w words) string {
	j := s.FindJob(w.arg(0))
	if !state.IsService(j) {
		return "none\n"
	}
	v, spec := j.Serving, j.Spec.Service
	out := fmt.Sprintf("%s %s wants %d of %d to %d, revision=%d %s since %d, scaled=%d copies=%d unfinished=%d", j.Id, stateOf(j), v.Replicas, spec.ReplicasMin,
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
		out += fmt.Sprintf("  %s %s revision=%d ready=%t", r.Id, stateOf(r), r.Replica.Revision, r.Replica.Ready)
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

// drawServing generates a random command, usually one that affects a service.
func drawServing(t *rapid.T, s *state.State) *pb.Command {
	if s.Index() < 3 {
		return drawNode(t, s)
	}
	return rapid.SampledFrom([]func(*rapid.T, *state.State) *pb.Command{
		drawReplicas, drawReplicas, drawReplicas, drawPlan, drawPlan, drawPlan, drawPlan, drawReport, drawReport, drawReport,
		drawService, drawEvict, drawLose, drawNodeState, drawNode, drawArtifact, drawStop, drawRest,
	}).Draw(t, "kind")(t, s)
}

// drawService generates a random command that submits or updates a service, or occasionally changes
// an API key.
func drawService(t *rapid.T, s *state.State) *pb.Command {
	w := words{set: map[string]string{}}
	switch rapid.IntRange(0, 7).Draw(t, "serves") {
	case 0:
		lower := rapid.IntRange(0, 2).Draw(t, "least")
		w.args = []string{"s", fmt.Sprint(lower), fmt.Sprint(lower + rapid.IntRange(0, 2).Draw(t, "more"))}
		return commands["scale"](nil, w)
	case 1:
		w.args = []string{fmt.Sprintf("k%d", rapid.IntRange(1, 3).Draw(t, "key"))}
		w.set["name"], w.set["queue"] = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "name"), rapid.SampledFrom([]string{"", "q", "default"}).Draw(t, "queue")
		return commands[rapid.SampledFrom([]string{"key", "key", "unkey"}).Draw(t, "verb")](nil, w)
	case 2:
		w.args, w.set["prompt"] = []string{"default", "ann"}, "7"
		return commands["charge"](nil, w)
	}
	return drawServiceSpec(t)
}

func drawServiceSpec(t *rapid.T) *pb.Command {
	w := words{args: []string{"s"}, set: map[string]string{"ports": "http", "update": "1"}}
	w.set["replicas"] = rapid.SampledFrom([]string{"1/2", "0/2", "2/3", "2/1"}).Draw(t, "replicas")
	w.set["cpu"] = fmt.Sprint(rapid.IntRange(1, 3).Draw(t, "cpu") * 100)
	w.set["count"] = rapid.SampledFrom([]string{"1", "1", "2"}).Draw(t, "count")
	if chance(t, 30) {
		w.set["canary"] = "1"
	}
	if chance(t, 30) {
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
	if chance(t, 60) {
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
	if previous := s.Job(c.JobId).Serving.Previous; previous != nil || chance(t, 5) {
		c.Back, c.StartPrevious = chance(t, 20), int32(rapid.IntRange(0, 1).Draw(t, "previous"))
	}
	if chance(t, 20) {
		c.Rollout = pb.RolloutState(rapid.IntRange(1, 3).Draw(t, "rollout"))
	}
	if chance(t, 5) {
		c.Revision++
	}
	return &pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: c}}
}
