package taskconventions

import "testing"

func TestGPUModelWithoutSizeMatchesEverySize(t *testing.T) {
	for _, c := range []struct {
		requested, model string
		want             bool
	}{
		{"H200", "H200-141GB", true}, {"H200", "H200", true}, {"A100-80GB", "A100-80GB", true}, {"RTX-4090", "RTX-4090-24GB", true},
		{"A100-80GB", "A100-40GB", false}, {"A100-80GB", "A100", false}, {"A10", "A100-40GB", false}, {"L40", "L40S-48GB", false},
		{"B200", "GB200-192GB", false}, {"RTX", "RTX-4090-24GB", false}, {"A100", "A100-GB", false}, {"A100-8", "A100-80GB", false},
	} {
		if got := GPUModelMatches(c.requested, c.model); got != c.want {
			t.Errorf("GPUModelMatches(%q, %q) = %v, want %v", c.requested, c.model, got, c.want)
		}
	}
}
