package fields

// Role lists the fields that define the tasks of one role.
var Role = []Field{
	{"command", command, "required, unless `image` is set", "[python, train.py]",
		"The command that each task runs. A string runs with `/bin/sh -c`. A list runs directly, without a shell."},
	{"count", span, "`1`", "4", "The number of tasks. A range such as `2..8` makes the job elastic: the scheduler chooses the number of tasks from the range."},
	{"tasks", span, "`1`", "4", "Another name for `count`."},
	{"resources", resources, "none", "{cpu: 4, memory: 32Gi, gpus: 1}", "The resources that each task requests."},
	{"env", mapOf(scalar), "none", "{EPOCHS: 10}",
		"Environment variables for each task. Names that llmos sets, such as `RANK` and `LLMOS_*`, are reserved. Use `secrets` for credentials."},
	{"secrets", mapOf(anyOf(text, secret)), "none", "{HF_TOKEN: hf-token}",
		"The secrets that each task receives. Each key is a file name in the directory `$LLMOS_SECRETS`. Each value is the name of a secret, or a mapping with options."},
	{"workdir", text, "a new private directory for each task", "/srv/shared/project",
		"The working directory. A relative path is relative to the job file, and is uploaded unless the nodes share it. An absolute path must exist on every node, or in the `image`."},
	{"code", enum("auto", "upload", "shared"), "`auto`", "upload",
		"Selects whether the CLI uploads a relative `workdir`. `auto` uploads the directory unless the nodes share it. `upload` implies `workdir: .`, and also works with an `image`."},
	{"requirements", text, "with uploaded code, `uv.lock`, `pyproject.toml`, `requirements.txt` or `setup.py`", "none",
		"The file that lists the Python dependencies, relative to `workdir`. llmos installs the dependencies once and caches the result. `none` installs nothing."},
	{"extras", listOf(text), "none", "[gpu]", "The extras (optional dependencies) of the Python project to install."},
	{"dependency_groups", listOf(text), "none", "[train]", "The dependency groups in `pyproject.toml` to install, in addition to uv's default groups."},
	{"setup", text, "none", "cp -r tools/. $LLMOS_ENV/bin",
		"A script that installs further dependencies into `$LLMOS_ENV`. Without a `#!` line, `sh -e` runs the script. The script runs once, after the Python dependencies are installed, and llmos caches the result."},
	{"user", scalar, "your own account if you have one, otherwise the user from `llmos agent --user`", "train",
		"The Unix user that runs the tasks, as a name or a numeric ID. Unless you are a cluster operator, the user must be your own account or a shared account in the queue's `run_as`."},
	{"image", text, "none", "python:3.12", "A container image reference, or the path of an Apptainer image file. Each task runs in a container of this image."},
	{"args", listOf(scalar), "none", "[--model, tiny]", "Arguments for the image's entry point. If the role has a `command`, the arguments are appended to the command."},
	{"mounts", listOf(text), "none", "[/datasets:/data:ro]",
		"Directories of the node to mount in the container, each as `SOURCE[:TARGET][:ro]`. The node must allow the directory with `llmos agent --allow-mount`."},
	{"volumes", listOf(text), "none", "[mlflow]",
		"The volumes to mount. The path of the volume `NAME` is in `$LLMOS_VOLUME_NAME`. `NAME:PATH` also mounts the volume at that path in a " +
			"container. `NAME:~/DIR` makes the volume the home directory, with `DIR` as the working directory. The job must have one task."},
	{"driver", enum("process", "container"), "`container` if `image` is set, otherwise `process`", "process", "Selects whether a task runs as a process on the node or in a container."},
	{"inputs", oneOrList(anyOf(text, input)), "none", "[llama:v3]",
		"The data to download before a task starts: artifacts, `hf://ORG/NAME[@REVISION][/PATH]`, `s3://BUCKET/PREFIX`, or a checkpoint as `JOB@STEP`. The prefix `artifact://` or `checkpoint://` selects the meaning of `NAME@NUMBER`. Each input appears under `$LLMOS_INPUTS`. In a file with `roles`, top-level inputs apply to all roles."},
	{"outputs", oneOrList(output), "none", "[{path: out, artifact: my-model}]", "The files or directories to store as artifacts when a task succeeds."},
	{"ports", listOf(text), "none", "[http]",
		"Names of the TCP ports to allocate for each task. For the name `http`, the task finds its port number in `$LLMOS_PORT_HTTP`."},
	{"stop_signal", text, "`SIGTERM`", "SIGUSR1", "The signal that llmos sends to stop a task."},
	{"grace", duration, "`10s`", "2m", "How long a task has to exit after the stop signal. When the grace period ends, llmos kills the task with `SIGKILL`."},
	{"idle_after", duration, "disabled", "30m", "Stops a task that has had no CPU or GPU activity, and no use through `llmos exec` or `llmos forward`, for this long."},
	{"log_max", size, "`64Mi`", "1Gi", "The maximum size of the stored log of each task."},
}

var resources = mapping(
	Field{"cpu", cores, "no reservation", "4", "The CPU cores to reserve. A task can use more CPU while the node has idle cores."},
	Field{"memory", size, "the memory that other tasks have not reserved", "32Gi", "The memory to reserve. A task that exceeds this amount is killed."},
	Field{"gpus", span, "`0`", "8", "The number of GPUs for each task. As a shorthand, `gpus: 2..8` means `count: 2..8` with `gpus: 1`, which is an elastic job of 2 to 8 tasks."},
	Field{"gpu_model", oneOrList(text), "any model", "[A100-80GB, H100-80GB]", "The acceptable GPU models, named as in `llmos devices`. A name without a memory size, such as `A100`, matches every size."},
	Field{"gpu_share", decimal, "whole GPUs", "0.25", "Requests a fraction of one GPU, from 0.001 to 0.999. Other tasks can use the rest of the GPU."},
	Field{"gpu_memory", size, "none", "20Gi", "With `gpu_share`, the task's limit for GPU memory. With whole GPUs, the minimum memory that each GPU must have. If the GPU uses the host's memory, as the GB10 does, this amount is reserved in addition to `memory`."},
	Field{"mig", text, "whole GPUs", "1g.10gb", "Requests NVIDIA MIG instances with this profile instead of whole GPUs. With `mig`, `gpus` is the number of MIG instances."},
	Field{"numa", boolean, "`false`", "true", "If `true`, all GPUs of a task must be attached to the same NUMA node."},
	Field{"disk", size, "no limit", "100Gi", "The disk space for the task's private directories. A task that exceeds this amount is stopped."},
	Field{"pids", integer, "`16384`", "512", "The maximum number of processes and threads in a task."},
)

var secret = mapping(
	Field{"secret", text, Required, "hf-token",
		"The name of a personal secret, or of a secret in the job's queue or in a parent queue. `QUEUE/NAME` selects that queue's secret."},
	Field{"env", boolean, "`false`", "true", "If `true`, the task also receives the secret as the environment variable `NAME`."},
	Field{"hide", boolean, "`true`", "false", "Masks the secret's value in the task's log. Values shorter than 12 bytes are not masked."},
)

var input = mapping(
	Field{"artifact", text, Required, "llama:v3", "The artifact, as `NAME` for the latest version, `NAME:TAG`, `NAME@VERSION` or `NAME@sha256:DIGEST`."},
	Field{"path", text, "the name of the artifact", "model", "The location of the artifact, relative to `$LLMOS_INPUTS`."},
	Field{"shard", enum("none", "by-rank"), "`none`", "by-rank", "With `by-rank`, llmos divides the artifact's files among the tasks. With `none`, every task receives all files."},
	Field{"layout", enum("merged", "by-index"), "`merged` for the output of an array", "by-index",
		"Where the tasks find the files of an array's indices. With `merged`, one directory has all files. With `by-index`, each index has its own directory."},
	Field{"use", enum("data", "code", "environment"), "`data`", "code",
		"With `code`, each task gets a writable copy of the artifact as its working directory. With `environment`, the tasks run in an environment that llmos has built."},
)

var output = mapping(
	Field{"path", text, Required, "out", "The file or directory to store, relative to the working directory."},
	Field{"artifact", text, Required, "my-model", "The name of the artifact. The output becomes a new version of this artifact."},
	Field{"tag", text, "none", "best", "A tag to assign to the new version."},
	Field{"ranks", enum("all", "first", "each"), "`all`", "each",
		"`all` merges the files of the role's tasks. `first` stores only the output of the role's first task. " +
			"`each` stores every task's output as a separate artifact, such as `my-model-0` and `my-model-1`."},
	Field{"copies", enum("together", "each"), "`together`", "each",
		"For an array job, `together` stores the outputs of all indices as versions of one artifact. `each` creates a separate artifact for each index."},
	Field{"size", size, "`64Mi`", "20Gi", "The disk space to reserve on the node for storing the output."},
	Field{"keep", duration, "forever", "7d", "Makes the new version temporary and restricts it to the job's queue. llmos deletes the version when no job has used it for this long."},
)
