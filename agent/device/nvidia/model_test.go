package nvidia

import "testing"

func TestGPUProductNamesMapToShortModelNames(t *testing.T) {
	for _, c := range []struct {
		name string
		mib  int64
		want string
	}{
		{"NVIDIA A100-SXM4-40GB", 40960, "A100-40GB"}, {"NVIDIA A100 80GB PCIe", 81920, "A100-80GB"},
		{"NVIDIA H100 80GB HBM3", 81559, "H100-80GB"}, {"NVIDIA H100 NVL", 95830, "H100-94GB"},
		{"NVIDIA H200", 143771, "H200-141GB"}, {"Tesla T4", 15360, "T4-16GB"}, {"NVIDIA L4", 23034, "L4-24GB"},
		{"NVIDIA L40S", 46068, "L40S-48GB"}, {"NVIDIA GeForce RTX 4090", 24564, "RTX-4090-24GB"},
		{"Tesla V100-SXM2-32GB", 32510, "V100-32GB"}, {"NVIDIA B200", 183359, "B200-180GB"}, {"", 1024, "GPU-2GB"}, {"NVIDIA X9", 0, "X9"},
	} {
		if got := normalizeModelName(c.name, c.mib<<20); got != c.want {
			t.Errorf("normalizeModelName(%q, %d MiB) = %q, want %q", c.name, c.mib, got, c.want)
		}
	}
}
