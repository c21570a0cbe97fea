package auth

import (
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestMaskCommandHidesOnlyCredentials(t *testing.T) {
	// A | separates the arguments.
	for command, want := range map[string]string{
		"vllm|serve|m|--api-key|a|b|--port|80":                    "vllm|serve|m|--api-key|[hidden]|[hidden]|--port|80",
		"vllm|serve|--api_key=abc|m":                              "vllm|serve|--api_key=[hidden]|m",
		"sglang|--admin-api-key|abc":                              "sglang|--admin-api-key|[hidden]",
		"env|HF_TOKEN=hf_1|train":                                 "env|HF_TOKEN=[hidden]|train",
		"sh|-c|VLLM_API_KEY='a b' vllm --api-key \\\n abc; x":     "sh|-c|VLLM_API_KEY=[hidden] vllm --api-key \\\n [hidden]; x",
		`sh|-c|train --hf_token "hf_1" --password=x`:              `sh|-c|train --hf_token [hidden] --password=[hidden]`,
		`sh|-c|vllm --api-key "$KEY" --api-key $(cat key)`:        "",
		"sh|-c|hf auth login --token hf_1; train":                 "sh|-c|hf auth login --token [hidden]; train",
		"train|--token|hf_1|--tokenizer|t|--wandb_key=abc":        "train|--token|[hidden]|--tokenizer|t|--wandb_key=[hidden]",
		"curl|-H|Authorization: Bearer sk-1|https://h":            "curl|-H|Authorization: Bearer [hidden]|https://h",
		"sh|-c|wandb login 01ab; train":                           "sh|-c|wandb login [hidden]; train",
		"train|postgres://me:pw@db:5432/runs":                     "train|postgres://me:[hidden]@db:5432/runs",
		"pip|install|git+https://h:8443/repo@v1|https://me:$PW@h": "",
		"train|--eos-token|end|--max-tokens=5|--sort-key|a":       "",
		"llama-server|--api-key-file|keys":                        "",
	} {
		if want == "" {
			want = command
		}
		if got := maskCommand(strings.Split(command, "|")); !slices.Equal(got, strings.Split(want, "|")) {
			t.Errorf("maskCommand(%q) = %q, want %q", command, got, want)
		}
	}
}

func TestCredentialsInProbesAreHidden(t *testing.T) {
	probe := &pb.Probe{Command: []string{"curl", "-H", "Authorization: Bearer sk-1"}}
	service := &pb.JobSpec{Service: &pb.ServiceSpec{Liveness: probe}}
	for _, spec := range []*pb.JobSpec{service, {Services: []*pb.JobSpec{service}}} {
		got := withoutCredentials(spec).String()
		if !mayHaveCredentials(spec) || strings.Contains(got, "sk-1") || !strings.Contains(got, hiddenValue) {
			t.Errorf("withoutCredentials(%v) = %s, want the key hidden in the copy and kept in the original", spec, got)
		}
	}
}
