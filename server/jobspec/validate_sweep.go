package jobspec

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	"llmos/proto/indices"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

const (
	maxSweepParameters     = 64
	maxParameterValueBytes = 8 << 10
	maxSweepBytes          = 512 << 10 // all values of all runs; must stay below limits.SpecBytes

	parameterNameHint = "a name has at most 64 letters, digits, _, . and -, and starts with a letter or _"
)

var parameterNamePattern = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_.-]{0,63}$`)

func checkParameterName(name string) *fault.Error {
	if parameterNamePattern().MatchString(name) {
		return nil
	}
	return invalidf("invalid parameter name %s", quoteInput(name)).Hint(parameterNameHint)
}

func tooManyParametersError(n int) *fault.Error {
	return invalidf("the sweep has %d parameters; the limit is %d", n, maxSweepParameters).Hint("move the constant parameters to env")
}

// checkSweep validates the parameters, the metric and the goal of an array, which may be nil.
func (vl *validator) checkSweep(a *pb.ArraySpec) {
	if name := a.GetMetric(); len(name) > limits.ProgressNameBytes || strings.ContainsAny(name, " =") || strings.ContainsFunc(name, unicode.IsControl) {
		vl.addErrorf("sweep.metric", "invalid metric name %s", quoteInput(name)).Hint("use the name that the job reports, which has at most %d bytes and no spaces", limits.ProgressNameBytes)
	}
	if _, known := pb.MetricGoal_name[int32(a.GetGoal())]; !known {
		vl.addErrorf("sweep.goal", "unknown goal %d", a.Goal).Hint("use min or max")
	}
	if _, known := pb.StoredModel_name[int32(a.GetStoredModel())]; !known {
		_ = vl.addErrorf("sweep.stored_model", "unknown stored model %d", a.StoredModel).Hint("use last or best")
	}
	if len(a.GetParameters()) == 0 {
		return
	}
	if err := checkSweepParameters(a); err != nil {
		vl.errs = append(vl.errs, err.At("sweep", 0))
	}
}

func checkSweepParameters(a *pb.ArraySpec) *fault.Error {
	if len(a.Parameters) > maxSweepParameters {
		return tooManyParametersError(len(a.Parameters))
	}
	if size := proto.Size(&pb.ArraySpec{Parameters: a.Parameters}); size > maxSweepBytes {
		return invalidf("the parameter values of all runs total %d bytes; the limit is %d", size, maxSweepBytes).Hint("use fewer runs, or put long values in files and pass their paths")
	}
	whole := indices.Whole(a)
	runs := whole.Count()
	if runs > limits.ArraySize || int(whole.Max()) != runs-1 {
		return invalidf("the indices of a sweep must start at 0, have no gaps and stay below %d", limits.ArraySize).Hint("set array.count to the number of runs")
	}
	if last := indices.Of(a).Max(); int(last) >= runs {
		return invalidf("the sweep has no run with the index %d", last).Hint("use indices from 0 to %d", runs-1)
	}
	byVariable := map[string]string{}
	for _, p := range a.Parameters {
		if err := checkSweepParameter(p, runs); err != nil {
			return err
		}
		variable := taskconventions.ParameterEnvName(p.Name)
		if other, taken := byVariable[variable]; taken {
			return invalidf("the parameters %s and %s both set the environment variable %s", other, p.Name, variable).Hint("rename or remove one parameter")
		}
		byVariable[variable] = p.Name
	}
	return nil
}

func checkSweepParameter(p *pb.SweepParameter, runs int) *fault.Error {
	if err := checkParameterName(p.GetName()); err != nil {
		return err
	}
	if len(p.Values) != runs {
		return invalidf("the parameter %s has %d values, but the array has %d indices", p.Name, len(p.Values), runs).Hint("give the parameter one value for each index")
	}
	for i, value := range p.Values {
		switch {
		case len(value) > maxParameterValueBytes:
			return invalidf("the value of %s for run %d is %d bytes long; the limit is %d", p.Name, i, len(value), maxParameterValueBytes).Hint("put the value in a file and pass its path")
		case strings.Contains(value, "\x00") || !utf8.ValidString(value):
			return invalidf("the value of %s for run %d contains a NUL byte or invalid UTF-8", p.Name, i).Hint("encode binary data as text, such as base64")
		}
	}
	return nil
}

// checkParameterReferences rejects a ${LLMOS_PARAM_NAME} in a sweep that matches no parameter. A
// shell script is skipped, because the script can set variables itself. It also rejects a reference
// that would insert a value into code.
func (vl *validator) checkParameterReferences(s *pb.JobSpec) {
	var known []string
	for _, p := range s.Array.GetParameters() {
		known = append(known, taskconventions.ParameterEnvName(p.GetName()))
	}
	if len(known) == 0 || len(known) > maxSweepParameters {
		return
	}
	for _, r := range s.Roles {
		texts := slices.Concat(r.GetCommand(), r.GetArgs())
		if name := taskconventions.ParameterInCode(texts); name != "" {
			vl.addErrorf("sweep", "${%s} is in the value of -c or --command, where the parameter's value could run as code", name).
				Hint(`read the environment variable instead, such as "$%s" in a shell or os.environ["%s"] in Python; if the option takes no code, write the command as one string`, name, name)
			return
		}
		for _, script := range taskconventions.ShellScriptIndexes(texts) {
			texts[script] = ""
		}
		for _, name := range sortedKeys(r.GetEnv()) {
			texts = append(texts, r.Env[name])
		}
		for _, name := range taskconventions.EnvReferences(strings.Join(texts, " ")) {
			if taskconventions.IsParameterEnv(name) && !slices.Contains(known, name) {
				vl.addErrorf("sweep", "${%s} does not match any parameter of the sweep", name).Hint("the parameter variables are ${%s}", strings.Join(known, "}, ${"))
				return
			}
		}
	}
}
