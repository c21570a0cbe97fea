package processsetup

import (
	"slices"
	"strings"
	"testing"
)

// TestJobEnvOverridesDefaultCacheVariables checks that a cache variable that the job or image sets
// overrides the default, including the defaults for paths that libraries derive from that variable.
func TestJobEnvOverridesDefaultCacheVariables(t *testing.T) {
	const all = "XDG_CACHE_HOME=/c HF_HUB_CACHE=/c/huggingface/hub HF_TOKEN_PATH=/h/.cache/huggingface/token TORCH_HOME=/c/torch " +
		"TORCH_EXTENSIONS_DIR=/t/.cache/torch_extensions TORCHINDUCTOR_CACHE_DIR=/c/inductor TRITON_CACHE_DIR=/c/triton VLLM_CACHE_ROOT=/c/vllm CUDA_CACHE_PATH=/c/cuda"
	for _, c := range []struct {
		set  string
		lost []string
	}{
		{"", nil},
		{"HF_HUB_CACHE", []string{"HF_HUB_CACHE"}},
		{"HF_HOME", []string{"HF_HUB_CACHE", "HF_TOKEN_PATH"}},
		{"TORCHINDUCTOR_CACHE_DIR", []string{"TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"}},
		{"XDG_CACHE_HOME", []string{"XDG_CACHE_HOME", "HF_HUB_CACHE", "HF_TOKEN_PATH", "TORCH_HOME", "TORCH_EXTENSIONS_DIR", "VLLM_CACHE_ROOT"}},
	} {
		var want []string
		for _, v := range strings.Fields(all) {
			if name, _, _ := strings.Cut(v, "="); !slices.Contains(c.lost, name) {
				want = append(want, v)
			}
		}
		got := CacheEnv("/c", "/h", "/t", func(name string) bool { return name == c.set })
		if !slices.Equal(got, want) {
			t.Errorf("CacheEnv() with %q set by the job = %q, want %q", c.set, got, want)
		}
	}
}
