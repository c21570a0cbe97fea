package jobspec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// indentJSON writes raw with fixed indentation, because protojson deliberately varies its
// whitespace.
func indentJSON(b *strings.Builder, raw []byte) {
	var out bytes.Buffer
	if err := json.Indent(&out, raw, "", "  "); err != nil {
		b.WriteString(err.Error())
		return
	}
	b.Write(out.Bytes())
	b.WriteByte('\n')
}

func newValidSpec() *pb.JobSpec {
	return &pb.JobSpec{Name: "a", Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"true"}}}}
}

func TestValidateReportsOneErrorPerInvalidField(t *testing.T) {
	if err := Validate(newValidSpec()); err != nil {
		t.Fatalf("Validate() of a valid spec = %v, want nil", err)
	}
	role := func(change func(r *pb.RoleSpec)) func(*pb.JobSpec) {
		return func(s *pb.JobSpec) { change(s.Roles[0]) }
	}
	res := func(r *pb.Resources) func(*pb.JobSpec) {
		return role(func(role *pb.RoleSpec) { role.Resources = r })
	}
	cases := []struct {
		want   string
		change func(*pb.JobSpec)
	}{
		{"name: the job has no name", func(s *pb.JobSpec) { s.Name = "" }},
		{"generate_name: name and generate_name cannot both be set", func(s *pb.JobSpec) { s.GenerateName = "b" }},
		{`name: invalid job name "A"`, func(s *pb.JobSpec) { s.Name = "A" }},
		{"kind: job kind 7 is not supported", func(s *pb.JobSpec) { s.Kind = 7 }},
		{`queue: invalid queue name "a//b"`, func(s *pb.JobSpec) { s.Queue = "a//b" }},
		{"priority: invalid value -1: must not be negative", func(s *pb.JobSpec) { s.Priority = -1 }},
		{"retries: 1001 is out of range", func(s *pb.JobSpec) { s.Retries = 1001 }},
		{"lost_after: 1ms is out of range", func(s *pb.JobSpec) { s.LostAfterMs = 1 }},
		{"slow_after: 1m is out of range", func(s *pb.JobSpec) { s.SlowAfterMs = 60_000 }},
		{"hung_after: 9s is out of range", func(s *pb.JobSpec) { s.HungAfterMs = 9000 }},
		{`labels.-: invalid label name "-"`, func(s *pb.JobSpec) { s.Labels = map[string]string{"-": ""} }},
		{"roles: the job has no command and no roles", func(s *pb.JobSpec) { s.Roles = nil }},
		{"roles[1]: the role is empty", func(s *pb.JobSpec) { s.Roles = append(s.Roles, nil) }},
		{`roles[1].name: role name "worker" is already used by roles[0]`, func(s *pb.JobSpec) { s.Roles = append(s.Roles, s.Roles[0]) }},
		{"roles[0].count: invalid task count 0", role(func(r *pb.RoleSpec) { r.Count = 0 })},
		{"roles[0].count: the job has 5000 tasks; the limit is 4096", role(func(r *pb.RoleSpec) { r.Count = 5000 })},
		{"roles[0].command: the role has no command", role(func(r *pb.RoleSpec) { r.Command = nil })},
		{"roles[0].command[1]: the value contains a NUL byte", role(func(r *pb.RoleSpec) { r.Command = []string{"a", "b\x00"} })},
		{"roles[0].command: program path \"./a\" is relative", role(func(r *pb.RoleSpec) { r.Command = []string{"./a"} })},
		{"roles[0].env.1A: invalid environment variable name \"1A\"", role(func(r *pb.RoleSpec) { r.Env = map[string]string{"1A": ""} })},
		{"roles[0].env.RANK: environment variable RANK is reserved by llmos", role(func(r *pb.RoleSpec) { r.Env = map[string]string{"RANK": "0"} })},
		{"roles[0].workdir: \"here\" is not an absolute path", role(func(r *pb.RoleSpec) { r.Workdir = "here" })},
		{`roles[0].user: invalid Unix user name or ID "no one"`, role(func(r *pb.RoleSpec) { r.User = "no one" })},
		{`roles[0].stop_signal: unsupported stop signal "TERM"`, role(func(r *pb.RoleSpec) { r.StopSignal = "TERM" })},
		{"roles[0].grace: -1ms is out of range", role(func(r *pb.RoleSpec) { r.GraceMs = -1 })},
		{`roles[0].ports[1]: port name "a" is already used by ports[0]`, role(func(r *pb.RoleSpec) { r.Ports = []string{"a", "a"} })},
		{`roles[0].ports[0]: invalid port name "80"`, role(func(r *pb.RoleSpec) { r.Ports = []string{"80"} })},
		{"roles[0].log_max: a size of 1 byte is too small", role(func(r *pb.RoleSpec) { r.LogMaxBytes = 1 })},
		{"roles[0].resources.cpu: invalid value -5: must not be negative", res(&pb.Resources{CpuMilli: -5})},
		{"roles[0].resources.memory: a size of 512 bytes is too small", res(&pb.Resources{MemoryBytes: 512})},
		{"roles[0].resources.gpus: 2000 is out of range", res(&pb.Resources{Gpus: 2000})},
		{"roles[0].resources.gpu_share: gpu_share requires exactly 1 GPU, but the task requests 2", res(&pb.Resources{Gpus: 2, GpuShareMilli: 5})},
		{"roles[0].resources.gpu_model: gpu_model is set, but the task requests no GPUs", res(&pb.Resources{GpuModel: "X"})},
		{"roles[0].resources.gpu_memory: gpu_memory is set, but the task requests no GPUs", res(&pb.Resources{GpuMemoryBytes: 1 << 30})},
		{"the job spec is", func(s *pb.JobSpec) {
			arg := strings.Repeat("x", maxArgBytes)
			s.Roles[0].Command = append([]string{"echo"}, arg, arg, arg, arg, arg, arg, arg, arg, arg)
		}},
	}
	for _, c := range cases {
		spec := proto.Clone(newValidSpec()).(*pb.JobSpec)
		c.change(spec)
		err := Validate(spec)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("Validate() = %v, want an error that contains %q", err, c.want)
		}
		if errs, ok := err.(ErrorList); ok && len(errs) != 1 {
			t.Errorf("case %q: Validate() returned %d errors, want 1: %v", c.want, len(errs), err)
		}
	}
	if err := Validate(nil); err == nil {
		t.Error("Validate(nil) succeeded, want an error")
	}
}

// TestGeneratedJobFilesParseAndValidate generates random valid job files and checks that both Parse
// and Validate accept them.
func TestGeneratedJobFilesParseAndValidate(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		name := rapid.StringMatching(`[a-z]([a-z0-9-]{0,8}[a-z0-9])?`)
		var b strings.Builder
		fmt.Fprintf(&b, "name: %q\npriority: %d\nretries: %d\nroles:\n", name.Draw(t, "name"),
			rapid.IntRange(0, limits.Priority).Draw(t, "priority"), rapid.IntRange(0, limits.Retries).Draw(t, "retries"))
		roles := rapid.SliceOfNDistinct(name, 1, 5, rapid.ID).Draw(t, "roles")
		counts := make([]int, len(roles))
		for i, role := range roles {
			counts[i] = rapid.IntRange(1, 100).Draw(t, "count")
			fmt.Fprintf(&b, "  - name: %q\n    count: %d\n    command: [%q]\n    env: {A: %q}\n    resources: {cpu: %d.%03d, memory: %dMi}\n",
				role, counts[i], rapid.StringMatching(`[a-z]{1,9}`).Draw(t, "command"), rapid.StringMatching(`[ -~]{0,20}`).Draw(t, "value"),
				rapid.IntRange(0, 64).Draw(t, "cores"), rapid.IntRange(1, 999).Draw(t, "milli"), rapid.IntRange(1, 1<<20).Draw(t, "memory"))
		}
		spec, err := Parse("/x.yaml", []byte(b.String()))
		if err != nil {
			t.Fatalf("Parse() of the generated job file\n%s\nfailed: %v", b.String(), err)
		}
		if err := Validate(spec); err != nil {
			t.Fatalf("Validate() of the generated job file\n%s\nfailed: %v", b.String(), err)
		}
		for i, role := range spec.Roles {
			if role.Name != roles[i] || int(role.Count) != counts[i] {
				t.Fatalf("parsed role %d = %v, want name %s and count %d", i, role, roles[i], counts[i])
			}
		}
	})
}

func TestQuantitiesWithUnitsAreParsed(t *testing.T) {
	cases := []struct {
		read      func(string) (int64, error)
		text      string
		want      int64
		wantError string
	}{
		{ParseCPU, "2", 2000, ""}, {ParseCPU, "0.5", 500, ""}, {ParseCPU, "500m", 500, ""}, {ParseCPU, ".25", 250, ""},
		{ParseCPU, "0.0001", 0, "invalid CPU amount"}, {ParseCPU, "2 cores", 0, "invalid CPU amount"}, {ParseCPU, "-1", 0, "negative"},
		{ParseCPU, "0", 0, "must be greater than 0"}, {ParseCPU, "1e3", 0, "invalid CPU amount"}, {ParseCPU, "", 0, "invalid CPU amount"}, {ParseCPU, "99999999999999999999", 0, "invalid CPU amount"},
		{ParseBytes, "4Gi", 4 << 30, ""}, {ParseBytes, "512Mi", 512 << 20, ""}, {ParseBytes, "1G", 1e9, ""}, {ParseBytes, "1.5Gi", 3 << 29, ""},
		{ParseBytes, "10 GB", 1e10, ""}, {ParseBytes, "1048576", 1 << 20, ""},
		{ParseBytes, "10 GBs", 0, "did you mean 10GB?"}, {ParseBytes, "4g", 0, "did you mean 4G?"}, {ParseBytes, "512m", 0, "did you mean 512M?"},
		{ParseBytes, "1 gigabyte", 0, "powers of 1000"}, {ParseBytes, "-1Gi", 0, "negative"}, {ParseBytes, "9999999999Ti", 0, "too large"},
		{ParseBytes, "Gi", 0, "invalid size"}, {ParseBytes, "", 0, "invalid size"},
		{ParseGPUShare, "0.25", 250, ""}, {ParseGPUShare, "1", 0, "whole GPU"}, {ParseGPUShare, "25%", 0, "invalid GPU share"}, {ParseGPUShare, "0", 0, "out of range"},
		{ParseGPUShare, "2", 0, "out of range"}, {ParseGPUShare, "0.0005", 0, "invalid GPU share"},
		{ParseDuration, "90s", 90_000, ""}, {ParseDuration, "1h30m", 5_400_000, ""}, {ParseDuration, "2d", 172_800_000, ""},
		{ParseDuration, "60", 0, "use 60s"}, {ParseDuration, "1us", 0, "shorter than 1ms"}, {ParseDuration, "-5s", 0, "negative"},
		{ParseDuration, "soon", 0, "invalid duration"}, {ParseDuration, "0s", 0, "must be greater than 0"},
	}
	for _, c := range cases {
		got, err := c.read(c.text)
		if got != c.want || (err == nil) != (c.wantError == "") || err != nil && !strings.Contains(err.Error(), c.wantError) {
			t.Errorf("parsing the quantity %q returned %d, %v, want %d and error text %q", c.text, got, err, c.want, c.wantError)
		}
	}
}

func TestBytesAndDurationsAreFormattedCompactly(t *testing.T) {
	for want, n := range map[string]int64{"4Gi": 4 << 30, "1.5Gi": 3 << 29, "512Mi": 512 << 20, "100": 100, "1Ti": 1 << 40} {
		if got := humanize.CompactBytes(n); got != want {
			t.Errorf("humanize.CompactBytes(%d) = %s, want %s", n, got, want)
		}
	}
	for want, n := range map[string]int64{"1m": 60_000, "1h": 3_600_000, "250ms": 250, "1h30m": 5_400_000, "0s": 0, "10m": 600_000} {
		if got := FormatDuration(n); got != want {
			t.Errorf("FormatDuration(%d) = %s, want %s", n, got, want)
		}
	}
}

func TestJobNameIsDerivedFromCommand(t *testing.T) {
	for want, command := range map[string][]string{
		"train":     {"python", "-u", "/x/Train.py", "--lr", "3"},
		"echo":      {"/bin/echo", "hello"},
		"sh":        {"sh", "-c", "a && b"},
		"job":       {"42"},
		"my-tool-2": {"./my_tool 2"},
		"charlm":    {"charlm"},
	} {
		if got := NameFromCommand(command); got != want {
			t.Errorf("NameFromCommand(%q) = %q, want %q", command, got, want)
		}
	}
	rapid.Check(t, func(t *rapid.T) {
		name := NameFromCommand(rapid.SliceOfN(rapid.String(), 0, 4).Draw(t, "command"))
		if !isValidName(name) {
			t.Fatalf("NameFromCommand() = %q, want a valid job name", name)
		}
	})
}

func TestServiceNameIsDerivedFromModelOrCommand(t *testing.T) {
	for want, command := range map[string][]string{
		"qwen3-0-6b":                 {"vllm", "serve", "Qwen/Qwen3-0.6B", "--port", "1"},
		"smollm2-135m-instruct-q8-0": {"/opt/llama-server", "-m", "/models/SmolLM2-135M-Instruct-Q8_0.gguf"},
		"deepseek-v3":                {"python3", "-m", "sglang.launch_server", "--model-path", "deepseek-ai/DeepSeek-V3"},
		"text-generation-launcher":   {"text-generation-launcher"},
		"my-api":                     {"python", "my_api.py"},
	} {
		if got := ServiceNameFromCommand(command); got != want {
			t.Errorf("ServiceNameFromCommand(%q) = %q, want %q", command, got, want)
		}
	}
}
