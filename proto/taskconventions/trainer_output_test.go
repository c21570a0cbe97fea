package taskconventions

import (
	"slices"
	"testing"
)

func TestTrainerScannerReadsMetricsAndSteps(t *testing.T) {
	output := []struct {
		isStderr bool
		text     string
	}{
		{true, "\rMap: 100%|██████████| 64/64 [00:00<00:00]\n\r  0%|          | 0/10 [00:00<?, ?it/s]\r 20%|██        | 2/10 [00:01<00:04,  1.9it/s]"},
		{false, "{'lr': 0.1, 'epoch': 3}\n{'loss': '2.5', 'grad_norm': 'nan', 'note': 'a, b', 'epoch': '0.2'}\n"},
		{true, "\r 40%|████      | 4/10 [00:02<00:03]\n\r 50%|█████     | 1/2 [00:00<00:00]\x1b[A\r"},
		{false, "{'eval_loss': 1e-05, 'eval_PER': {'recall': 0.1, 'f1': 0.2, 'number': 3}, 'eval_runtime': 0.3, 'epoch': 0.4}\n[0] {'loss': 9, 'epoch': 1}\n"},
		{true, "\r100%|██████████| 10/10 [00:05<00:00]\n\r100%|██████████| 2/2 [00:00<00:00]\n"},
	}
	want := []string{"@llmos auto step=2 steps=10 loss=2.5 grad_norm=nan epoch=0.2", "@llmos auto step=4 steps=10 eval_loss=1e-05 epoch=0.4"}
	for _, size := range []int{1, 7, 1000} {
		var s TrainerScanner
		var got []string
		for _, o := range output {
			for chunk := range slices.Chunk([]byte(o.text), size) {
				s.Scan(chunk, o.isStderr, func(line string, _ int) { got = append(got, line) })
			}
		}
		if step, steps := s.Steps(); !slices.Equal(got, want) || step != 10 || steps != 10 {
			t.Errorf("with chunks of %d bytes, Scan() found %q and step %d of %d, want %q and step 10 of 10", size, got, step, steps, want)
		}
	}
}
