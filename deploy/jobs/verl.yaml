# Trains Qwen2.5-0.5B-Instruct on GSM8K with verl's GRPO, on two nodes with eight GPUs each. llmos
# starts a Ray cluster and runs the command once. verl starts its own vLLM engines on the trainer's
# GPUs, so the job needs no services.
#
# This file was never run. Its settings were checked only against the sources of verl 0.9.1.
#
# verl's workers open the same paths on every node, so replace /shared with a directory that all
# nodes share. Prepare the data with the script in verl's repository. Then submit the job from a
# virtual or conda environment that has verl, vLLM and Ray, and that exists on every node:
#
#   python3 examples/data_preprocess/gsm8k.py --local_save_dir /shared/gsm8k
#   llmos run --follow deploy/jobs/verl.yaml
name: verl
framework: ray
count: 2
spread: node
resources: {cpu: 32, memory: 256Gi, gpus: 8}
retries: 3
command:
  - python3
  - -m
  - verl.trainer.main_ppo
  - algorithm.adv_estimator=grpo
  - data.train_files=/shared/gsm8k/train.parquet
  - data.val_files=/shared/gsm8k/test.parquet
  - data.train_batch_size=256
  - actor_rollout_ref.model.path=Qwen/Qwen2.5-0.5B-Instruct
  - actor_rollout_ref.actor.use_kl_loss=True
  - actor_rollout_ref.actor.ppo_mini_batch_size=64
  - actor_rollout_ref.actor.ppo_micro_batch_size_per_gpu=4
  - actor_rollout_ref.ref.log_prob_micro_batch_size_per_gpu=8
  - actor_rollout_ref.rollout.name=vllm
  - actor_rollout_ref.rollout.n=8                     # number of completions per prompt
  - actor_rollout_ref.rollout.tensor_model_parallel_size=1
  - actor_rollout_ref.rollout.log_prob_micro_batch_size_per_gpu=8
  - trainer.nnodes=2                                  # must equal count
  - trainer.n_gpus_per_node=8                         # must equal resources.gpus
  - trainer.logger=console
  - trainer.total_epochs=5
  - trainer.test_freq=10
  - trainer.save_freq=10
  - trainer.default_local_dir=/shared/verl/${LLMOS_JOB_ID}
  - trainer.resume_mode=auto                          # a retry continues from the latest save
