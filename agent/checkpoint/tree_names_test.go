package checkpoint

import (
	"testing"

	"llmos/transport/savetree"
)

func TestLabelOfName(t *testing.T) {
	for name, want := range map[string]int64{
		"checkpoint-500":                   500,
		"iter_0000300":                     300,
		"global_step120":                   120,
		"epoch=3-step=1200-v1.ckpt":        1200,
		"epoch05-loss0.2140.pt":            5,
		"epoch=4-val_loss=1.5e-3.ckpt":     4,
		"ep2-ba600-rank0.pt":               600,
		"optim_000100_rank1.pt":            100,
		"model-00001-of-00008.safetensors": savetree.NoStep,
		"__1_0.distcp":                     savetree.NoStep,
		"rng_state_3.pth":                  savetree.NoStep,
		"best.pt":                          savetree.NoStep,
	} {
		if got := labelOfName(name); got != want {
			t.Errorf("labelOfName(%q) = %d, want %d", name, got, want)
		}
	}
}
