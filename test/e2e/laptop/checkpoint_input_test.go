package laptop

import "testing"

func TestCheckpointIsAnInputByJobAndStep(t *testing.T) {
	l := startLaptop(t, 2)
	const save = `command: cd $LLMOS_CHECKPOINT_DIR && mkdir .new && echo weights of rank $RANK > .new/model && mv .new step-1200` + "\n"
	l.writeProjectFiles("train.yaml", "name: train\ncheckpoint: {keep: 1}\n"+save, "sharded.yaml", "name: sharded\ncount: 2\ncheckpoint: {ranks: each}\n"+save,
		"eval.yaml", "inputs: [train@1200]\ncount: 2\nspread: node\ncommand: cat $LLMOS_INPUTS/train/model\n", "queues.yaml", "queues:\n  - name: default\n  - name: vision\n")
	l.runCLI("run", "--wait", "train.yaml", "sharded.yaml").checkOutput(0)
	l.runCLI("plan", "eval.yaml").checkOutput(0, "would read the checkpoint of train-")
	l.runCLI("data", "ls").checkOutput(0, "!checkpoints")
	l.loginAs("ann", "default").runCLI("run", "--follow", "eval.yaml").checkOutput(0, "weights of rank 0")
	l.runCLI("run", "--input", "train@7", "--", "true").checkOutput(3, "has no usable checkpoint at step 7")
	l.runCLI("run", "--input", "sharded@1200", "--", "true").checkOutput(2, "has a separate part for each of 2 ranks")

	l.runCLI("queue", "apply", "queues.yaml").checkOutput(0)
	l.loginAs("bob", "vision").runCLI("run", "--queue", "vision", "eval.yaml").checkOutput(3, "artifact")
	l.loginAs("eve", "/").runCLI("run", "--queue", "vision", "--input", "train-1@1200", "--", "true").checkOutput(4, "belongs to another user and another queue")

	l.runCLI("data", "push", "train.yaml", "train").checkOutput(0)
	l.runCLI("run", "eval.yaml").checkOutput(3, "artifact train")
}
