package laptop

import "testing"

func TestCheckpointIsAnInputByJobAndStep(t *testing.T) {
	l := start(t, 2)
	const save = `command: cd $LLMOS_CHECKPOINT_DIR && mkdir .new && echo weights of rank $RANK > .new/model && mv .new step-1200` + "\n"
	l.write("train.yaml", "name: train\ncheckpoint: {keep: 1}\n"+save, "sharded.yaml", "name: sharded\ncount: 2\ncheckpoint: {ranks: each}\n"+save,
		"eval.yaml", "inputs: [train@1200]\ncount: 2\nspread: node\ncommand: cat $LLMOS_INPUTS/train/model\n", "queues.yaml", "queues:\n  - name: default\n  - name: vision\n")
	l.llmos("run", "--wait", "train.yaml", "sharded.yaml").expect(0)
	l.llmos("plan", "eval.yaml").expect(0, "would read the checkpoint of train-")
	l.llmos("data", "ls").expect(0, "!checkpoints")
	l.as("ann", "default").llmos("run", "--follow", "eval.yaml").expect(0, "weights of rank 0")
	l.llmos("run", "--input", "train@7", "--", "true").expect(3, "has no usable checkpoint at step 7")
	l.llmos("run", "--input", "sharded@1200", "--", "true").expect(2, "has a separate part for each of 2 ranks")

	l.llmos("queue", "apply", "queues.yaml").expect(0)
	l.as("bob", "vision").llmos("run", "--queue", "vision", "eval.yaml").expect(3, "artifact")
	l.as("eve", "/").llmos("run", "--queue", "vision", "--input", "train-1@1200", "--", "true").expect(4, "belongs to another user and another queue")

	l.llmos("data", "push", "train.yaml", "train").expect(0)
	l.llmos("run", "eval.yaml").expect(3, "artifact train")
}
