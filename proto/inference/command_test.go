package inference

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func shellCommand(script string) []string { return []string{"/bin/sh", "-c", script} }

func TestAPIKeyIsReadFromCommandOrEnvironment(t *testing.T) {
	for _, c := range []struct {
		engine  string
		command []string
		env     map[string]string
		want    string
	}{
		{"vllm", strings.Fields("vllm serve m"), nil, ""},
		{"vllm", strings.Fields("vllm serve m --api_key a b"), map[string]string{"VLLM_API_KEY": "unused"}, "a"},
		{"vllm", strings.Fields("vllm serve m --api-key old --api-key=$new"), nil, "$new"},
		{"vllm", []string{"./start.sh"}, map[string]string{"VLLM_API_KEY": "a"}, "a"},
		{"vllm", strings.Fields("env VLLM_API_KEY=a vllm serve m"), nil, "a"},
		{"vllm", shellCommand("fetch --api-key other\nexport VLLM_API_KEY='a b' # the key\nvllm serve m | tee --api-key x"), nil, "a b"},
		{"vllm", shellCommand(`vllm serve m \` + "\n" + ` --api-key "${KEY}"`), map[string]string{"KEY": "a"}, "a"},
		{"llama.cpp", strings.Fields("llama-server --api-key a,b"), nil, "a"},
		{"vllm", shellCommand(`vllm serve m --api-key "$(cat key)"`), nil, "error: the shell computes the value of --api-key"},
		{"vllm", shellCommand(`vllm serve m --api-key $HIDDEN`), nil, "error: --api-key comes from a secret"},
		{"sglang", strings.Fields("sglang serve --api-key ${LLMOS_JOB_ID}"), nil, "error: the value of --api-key differs between tasks"},
		{"vllm", []string{"vllm", "serve", "m", "--api-key", "a\r\nX: y"}, nil, "error: the value of --api-key is not valid in an HTTP header"},
	} {
		got, err := ByName(c.engine).ParseCommand(&pb.RoleSpec{Command: c.command, Env: c.env, Secrets: []*pb.SecretUse{{Name: "HIDDEN", Env: true}}}).APIKey()
		if err != nil {
			got += fmt.Sprint("error: ", err)
		}
		if got != c.want {
			t.Errorf("APIKey() for command %q = %q, want %q", c.command, got, c.want)
		}
	}
}

func TestAdaptersAreReadInEveryForm(t *testing.T) {
	for _, command := range [][]string{
		{"vllm", "serve", "m", "--lora_modules", "sql=/a", `{"name": "chat", "path": "/b=c"}`, "--port", "1"},
		shellCommand(`sglang serve --lora-paths sql=/a '{"lora_name": "chat"}' $MORE; echo done`),
	} {
		if got := Detect(command).ParseCommand(&pb.RoleSpec{Command: command}).Adapters(); !slices.Equal(got, []string{"sql", "chat"}) {
			t.Errorf("Adapters() for command %q = %q, want [sql chat]", command, got)
		}
	}
}

func TestModelIsSubstitutedOnlyIfEngineRejectsAllNames(t *testing.T) {
	for script, want := range map[string]string{
		"vllm serve /models/m":                          "/models/m",
		"vllm serve /models/m --served-model-name a b":  "a",
		"vllm serve /models/m --served-model-name a m2": "",
		"vllm serve $MODEL":                             "",
		"vllm serve /models/m --config c.yaml":          "",
		"sglang serve --model-path /models/m":           "",
	} {
		if got := Detect(shellCommand(script)).ParseCommand(&pb.RoleSpec{Command: shellCommand(script)}).SubstituteModel([]string{"m1", "m2"}); got != want {
			t.Errorf("SubstituteModel() for command %q = %q, want %q", script, got, want)
		}
	}
}

func FuzzParseCommand(f *testing.F) {
	f.Add(`A='b' vllm serve "m\"" --api-key=$A \` + "\n" + `--lora-modules {} #`)
	f.Fuzz(func(t *testing.T, script string) {
		c := ByName("vllm").ParseCommand(&pb.RoleSpec{Command: shellCommand(script)})
		c.Adapters()
		c.SubstituteModel(nil)
		if key, _ := c.APIKey(); strings.ContainsAny(key, "\r\n\x00") {
			t.Fatalf("APIKey() = %q, want a value that is valid in an HTTP header", key)
		}
	})
}
