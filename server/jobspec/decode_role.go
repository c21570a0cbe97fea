package jobspec

import (
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// resourceFields lists the fields under "resources", in documentation order.
var resourceFields = []string{"cpu", "memory", "gpus", "gpu_share", "gpu_memory", "gpu_model", "mig", "numa", "disk", "pids"}

// gpuRange is a GPU count such as 2..8, which is shorthand for 2..8 tasks with one GPU each.
type gpuRange struct {
	role     *pb.RoleSpec
	field    string // path of the gpus field
	line     int
	min, max int32
}

func (d *decoder) decodeResources(n *yamlNode, field string, r *pb.RoleSpec) {
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping such as {cpu: 2, memory: 4Gi, gpus: 1}")
		return
	}
	res := &pb.Resources{}
	var share int64
	d.decodeMapping(n, field+".", []fieldRule{
		{"cpu", d.quantityReader(&res.CpuMilli, ParseCPU)},
		{"memory", d.quantityReader(&res.MemoryBytes, ParseBytes)},
		{"gpus", func(n *yamlNode, field string) { d.decodeGPUs(n, field, r, res) }},
		{"gpu_share", d.quantityReader(&share, ParseGPUShare)},
		{"gpu_memory", d.quantityReader(&res.GpuMemoryBytes, ParseBytes)},
		{"gpu_model", func(n *yamlNode, field string) { d.decodeGPUModels(n, field, res) }},
		{"mig", d.stringReader(&res.MigProfile)},
		{"numa", d.boolReader(&res.Numa)},
		{"disk", d.quantityReader(&res.DiskBytes, ParseBytes)},
		{"pids", d.intReader(&res.Pids)},
	})
	res.GpuShareMilli = int32(share)
	if _, present := d.lines[field+".gpus"]; (share > 0 || res.MigProfile != "") && !present {
		res.Gpus = 1
	}
	r.Resources = res
}

// decodeGPUs decodes a GPU count, or a range that makes the role elastic.
func (d *decoder) decodeGPUs(n *yamlNode, field string, r *pb.RoleSpec, res *pb.Resources) {
	if n.kind != kindString || !strings.Contains(n.text, "..") {
		d.intReader(&res.Gpus)(n, field)
		return
	}
	low, high, err := ParseIntRange(n.text)
	if err != nil {
		d.addParseError(n, field, err)
		return
	}
	res.Gpus = 1
	d.gpuRanges = append(d.gpuRanges, gpuRange{role: r, field: field, line: n.line, min: low, max: high})
}

// applyGPURanges converts GPU ranges to task counts. It must run after all fields are decoded, to
// detect a conflict with "count".
func (d *decoder) applyGPURanges() {
	for _, s := range d.gpuRanges {
		prefix := strings.TrimSuffix(s.field, "resources.gpus")
		if line, present := d.lines[prefix+"count"]; present {
			d.addErrorf(s.field, s.line, "gpus: %d..%d sets the number of single-GPU tasks, which conflicts with count on line %d", s.min, s.max, line).
				Hint("use count: %d..%d with gpus: 1, or omit count", s.min, s.max)
			continue
		}
		s.role.CountMin, s.role.Count = s.min, s.max
		if s.min == s.max {
			s.role.CountMin = 0
		}
	}
}

// decodeCountOrRange decodes a task count such as 4, or a range such as 2..8 for an elastic role.
func (d *decoder) decodeCountOrRange(n *yamlNode, field string, r *pb.RoleSpec) {
	if n.kind != kindString || !strings.Contains(n.text, "..") {
		d.intReader(&r.Count)(n, field)
		return
	}
	low, high, err := ParseIntRange(n.text)
	if err != nil {
		d.addParseError(n, field, err)
		return
	}
	if r.CountMin, r.Count = low, high; low == high {
		r.CountMin = 0
	}
}

// ParseIntRange parses a range such as 2..8 and returns both bounds. For a single number, low
// equals high.
func ParseIntRange(text string) (low, high int32, err error) {
	const hint = "use a number, or a range MIN..MAX such as 2..8"
	first, last, isRange := strings.Cut(strings.TrimSpace(text), "..")
	if !isRange {
		last = first
	}
	a, errA := strconv.ParseInt(strings.TrimSpace(first), 10, 32)
	b, errB := strconv.ParseInt(strings.TrimSpace(last), 10, 32)
	switch {
	case errA != nil || errB != nil:
		return 0, 0, invalidf("invalid number or range %s", quoteInput(text)).Hint(hint)
	case isRange && a < 1:
		return 0, 0, invalidf("invalid range %s: the minimum must be at least 1", text).Hint(hint)
	case a > b:
		return 0, 0, invalidf("invalid range %s: the minimum is greater than the maximum", text).Hint("use %d..%d", b, a)
	}
	return int32(a), int32(b), nil
}

// decodeGPUModels decodes one GPU model, several models separated by "|", or a list of models.
func (d *decoder) decodeGPUModels(n *yamlNode, field string, res *pb.Resources) {
	var models []string
	if n.kind == kindList {
		d.stringListReader(&models)(n, field)
	} else {
		var one string
		d.stringReader(&one)(n, field)
		models = strings.Split(one, "|")
	}
	SetGPUModels(res, models)
}

// SetGPUModels stores the allowed GPU models in res. A single model goes in GpuModel, and several
// models go in GpuModels.
func SetGPUModels(res *pb.Resources, models []string) {
	for i := range models {
		models[i] = strings.TrimSpace(models[i])
	}
	if len(models) == 1 {
		res.GpuModel = models[0]
		return
	}
	res.GpuModels = models
}

// decodeSecrets decodes the short form {HF_TOKEN: hf-token} and the long form {HF_TOKEN: {secret:
// hf-token, env: true}}.
func (d *decoder) decodeSecrets(n *yamlNode, field string, r *pb.RoleSpec) {
	if n.kind != kindMapping {
		d.addTypeError(n, field, "a mapping, such as {HF_TOKEN: hf-token}")
		return
	}
	for _, e := range n.fields {
		use, at := &pb.SecretUse{Name: e.key}, field+"."+e.key
		d.lines[at] = e.line
		if r.Secrets = append(r.Secrets, use); e.value.kind == kindMapping {
			readHide := func(n *yamlNode, field string) {
				d.boolReader(&use.Hide)(n, field)
				use.Show = !use.Hide
			}
			d.decodeMapping(e.value, at+".", []fieldRule{
				{"secret", d.stringReader(&use.Secret)}, {"env", d.boolReader(&use.Env)}, {"hide", readHide},
			})
		} else {
			d.stringReader(&use.Secret)(e.value, at)
		}
	}
}
