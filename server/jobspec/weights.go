package jobspec

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/inference"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file handles the field service.weights.

// weightsUpdateNames lists the words for pb.WeightsUpdate, from value 1.
var weightsUpdateNames = []string{"rolling", "together", "restart"}

// decodeWeights decodes the weights field. A string is shorthand for follow.
func (d *decoder) decodeWeights(n *yamlNode, field string, v *pb.ServiceSpec) {
	w := &pb.WeightsSpec{}
	v.Weights = w
	if n.kind != kindMapping {
		d.stringReader(&w.Follow)(n, field)
		return
	}
	var update string
	d.decodeMapping(n, field+".", []fieldRule{
		{"follow", d.stringReader(&w.Follow)},
		{"job", d.stringReader(&w.Job)},
		{"artifact", func(n *yamlNode, field string) {
			var text string
			if d.stringReader(&text)(n, field); text == "" {
				return
			}
			var err error
			if w.Artifact, err = ParseArtifact(text); err != nil {
				d.addParseError(n, field, err)
			}
		}},
		{"initial", d.stringReader(&w.Initial)},
		{"update", d.enumReader(&update, weightsUpdateNames...)},
		{"reload", d.stringReader(&w.ReloadPath)},
	})
	w.Initial, w.Update = strings.TrimPrefix(w.Initial, inputsRoot), pb.WeightsUpdate(slices.Index(weightsUpdateNames, update)+1)
}

// applyWeightsDefaults chooses the kind of update. It must follow the detection of the engine.
func applyWeightsDefaults(spec *pb.JobSpec, isOwned bool) {
	switch w := spec.GetService().GetWeights(); {
	case w == nil || w.Update != pb.WeightsUpdate_WEIGHTS_UPDATE_UNSPECIFIED:
	case inference.ReloadFor(spec.Service) == nil || countTasks(spec) > 1:
		w.Update = pb.WeightsUpdate_WEIGHTS_UPDATE_RESTART
	case isOwned:
		w.Update = pb.WeightsUpdate_WEIGHTS_UPDATE_TOGETHER
	default:
		w.Update = pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING
	}
}

// checkWeights validates the weights of a service that has a first role.
func (vl *validator) checkWeights(s *pb.JobSpec, engine *inference.Engine) {
	const field = "service.weights"
	w, role := s.Service.Weights, s.Roles[0]
	if w == nil {
		return
	}
	vl.checkWeightsSource(w)
	var paths []string
	for _, in := range role.Inputs {
		if in.GetUse() == pb.InputUse_INPUT_USE_UNSPECIFIED && in.GetShard() != pb.InputShard_INPUT_SHARD_BY_RANK {
			paths = append(paths, cmp.Or(in.GetPath(), in.GetArtifact().GetName()))
		}
	}
	if w.Initial != "" && !slices.Contains(paths, w.Initial) {
		e := vl.addErrorf(field+".initial", "the first role has no whole input with the path %s", quoteInput(w.Initial)).Hint("add the base model to inputs, and set initial to the input's path")
		if len(paths) > 0 {
			e.Hint("the paths of the inputs are %s", strings.Join(paths, ", "))
		}
	}
	reloads := w.Update == pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING || w.Update == pb.WeightsUpdate_WEIGHTS_UPDATE_TOGETHER
	switch {
	case w.Update < 0 || w.Update > pb.WeightsUpdate_WEIGHTS_UPDATE_RESTART:
		vl.addErrorf(field+".update", "unknown value %d", w.Update).Hint("use rolling, together or restart")
	case w.ReloadPath != "" && (w.ReloadPath[0] != '/' || len(w.ReloadPath) > limits.TextBytes || strings.ContainsFunc(w.ReloadPath, func(r rune) bool { return r <= ' ' || r > '~' })):
		vl.addErrorf(field+".reload", "invalid HTTP path %s", quoteInput(w.ReloadPath)).Hint("use a path such as /reload")
	case reloads && w.ReloadPath == "" && engine.Reload == nil:
		vl.addErrorf(field+".update", "the replicas cannot load other weights while they run").Hint("omit update, set service.engine to vllm or sglang, or set service.weights.reload")
	case (reloads || w.ReloadPath != "") && countTasks(s) > 1:
		vl.addErrorf(field+".update", "a replica with several tasks cannot load other weights while it runs").Hint("omit update and reload")
	}
	if model := engine.ParseCommand(role).Model(); engine.StartsEngine(taskconventions.ProgramArgs(role.Command)) && model != "" && !strings.Contains(model, taskconventions.EnvWeights) {
		vl.addErrorf("roles[0].command", "the %s command loads the model %s instead of the service's weights", engine.Name, quoteInput(model)).Hint("use ${%s} as the model", taskconventions.EnvWeights)
	}
}

func (vl *validator) checkWeightsSource(w *pb.WeightsSpec) {
	const field = "service.weights.follow"
	sources := len(slices.DeleteFunc([]string{w.Follow, w.Job, w.Artifact.GetName()}, func(name string) bool { return name == "" }))
	switch {
	case sources > 1:
		vl.addErrorf(field, "the weights have %d sources", sources).Hint("set only one of follow, job and artifact")
	case sources == 0 && !vl.isOwnedService:
		vl.addErrorf(field, "the weights have no source").Hint("set follow to the name of a job or an artifact")
	case strings.Contains(w.Follow+w.Job, "@") || w.Artifact.GetVersion() > 0 || len(w.Artifact.GetManifestSha256()) > 0:
		vl.addErrorf(field, "the weights cannot follow a fixed version").Hint("omit the version; to serve a fixed version, use inputs")
	default:
		vl.checkString(field, w.Follow+w.Job, limits.TextBytes)
	}
}

func weightsMapping(w *pb.WeightsSpec) (m yamlMapping) {
	m.text("follow", w.GetFollow())
	m.text("job", w.GetJob())
	if w.GetArtifact() != nil {
		m.text("artifact", FormatArtifact(w.Artifact))
	}
	m.text("initial", w.GetInitial())
	m.text("update", enumWord(w.GetUpdate(), weightsUpdateNames...))
	m.text("reload", w.GetReloadPath())
	return m
}
