package slurm

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"llmos/proto/taskconventions"
)

// This file implements the options and the environment of Pyxis, NVIDIA's container plugin for Slurm.

// Container describes the container of a step.
type Container struct {
	Image     string // an absolute path or a registry reference; may be empty if Name is set
	Name      string // steps with the same name share a container
	Mounts    []Mount
	Workdir   string
	HostEnv   []string // variables whose host values override the image's
	MountHome bool
	Writable  bool
}

// ErrContainerInImage rejects a container step in a job that already runs in a container.
var ErrContainerInImage = errors.New("--container-image: only a Slurm job without #LLMOS image can start containers")

// Mount is a host path in a container.
type Mount struct {
	Source, Target string
	ReadOnly       bool
}

// The task API starts the containers of steps at ContainerPath. The container then runs NodeCommand
// with the arguments ContainerArgument and ContainerRequest.Socket.
const (
	ContainerPath     = "/v1/slurm/container"
	ContainerArgument = "container"
	NoRuntimeArgument = "no-runtime" // follows if the program has no parent process that ends with the container
)

// ContainerRequest is the body of a request to ContainerPath.
type ContainerRequest struct {
	Image  string  `json:"image"`
	Mounts []Mount `json:"mounts"`
	Layer  uint    `json:"layer"`  // number of the writable layer; 0 for a read-only container
	Socket string  `json:"socket"` // in the task's temporary directory

	IsNamed bool `json:"is_named"` // a later step can use the layer
}

// LayerDirName returns the subdirectory of the task's temporary directory that holds a writable layer.
func LayerDirName(layer uint) string { return fmt.Sprint("slurm-layer-", layer) }

// ParseContainer returns the container that srun's options describe, or nil for a step on the host.
// Relative paths start at dir.
func ParseContainer(v Values, dir string) (*Container, error) {
	if !v.Has("container-image", "container-name") {
		return nil, nil
	}
	c := &Container{
		Name:      v["container-name"],
		Workdir:   v["container-workdir"],
		HostEnv:   v.List("container-env"),
		MountHome: v.Has("container-mount-home"),
		Writable:  v.Has("container-writable"),
		Image:     parseImage(v["container-image"], dir),
	}
	if c.Image == "" && c.Name == "" {
		return nil, errors.New("--container-image is empty; use a .sqsh file or REGISTRY#NAME")
	}
	if strings.Contains(c.Image, "://") {
		return nil, fmt.Errorf("llmos does not support --container-image=%s; use a .sqsh file or REGISTRY#NAME", v["container-image"])
	}
	if strings.Contains(c.Name, ":") {
		return nil, errors.New("llmos does not support flags in --container-name; remove the text from the colon on")
	}
	for _, text := range v.List("container-mounts") {
		m, err := parseMount(text, dir)
		if err != nil {
			return nil, err
		}
		c.Mounts = slices.DeleteFunc(c.Mounts, func(other Mount) bool { return other.Target == m.Target })
		c.Mounts = append(c.Mounts, m)
	}
	return c, nil
}

// parseImage converts [USER@][REGISTRY#]IMAGE[:TAG] or a path to the form of a job's image.
func parseImage(text, dir string) string {
	if path.IsAbs(text) || strings.HasPrefix(text, ".") || taskconventions.IsRelativeImageFile(text) {
		return absolutePath(dir, text)
	}
	text = strings.TrimPrefix(text, "docker://")
	if _, rest, found := strings.Cut(text, "@"); found && !strings.HasPrefix(rest, "sha256:") {
		text = rest
	}
	return strings.Replace(text, "#", "/", 1)
}

func absolutePath(dir, name string) string {
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(dir, name)
}

// parseMount parses SOURCE[:TARGET[:FLAGS]].
func parseMount(text, dir string) (Mount, error) {
	source, rest, _ := strings.Cut(text, ":")
	target, flags, _ := strings.Cut(rest, ":")
	if !path.IsAbs(source) && !strings.HasPrefix(source, ".") {
		return Mount{}, fmt.Errorf("invalid mount %q in --container-mounts: the source must start with / or a dot", text)
	}
	m := Mount{Source: absolutePath(dir, source), Target: absolutePath("/", cmp.Or(target, source))}
	for flag := range strings.SplitSeq(flags, "+") {
		switch flag {
		case "ro":
			m.ReadOnly = true
		case "", "rw", "bind", "rbind", "private", "rprivate", "slave", "rslave", "nosuid", "nodev", "x-create=auto", "x-create=dir", "x-create=file":
		default:
			return Mount{}, fmt.Errorf("llmos does not support the flag %q in --container-mounts; use ro or rw", flag)
		}
	}
	return m, nil
}

// Env returns the environment of a task in the container. As in Pyxis, the image's variables override
// the host's, except for those in --container-env, and the host's locale does not apply.
func (c *Container) Env(host, image Env) Env {
	isKept := func(name string) bool {
		_, isSet := host[name]
		return isSet && slices.Contains(c.HostEnv, name)
	}
	env := host.Without(func(name string) bool {
		return (name == "LANG" || name == "LANGUAGE" || name == "LC_ALL") && !isKept(name)
	})
	maps.Copy(env, image.Without(isKept))
	if _, isPyTorch := image["PYTORCH_VERSION"]; !isPyTorch {
		return env
	}
	defaults := pyTorchEnv(env)
	maps.Copy(defaults, env)
	return defaults
}

// pyTorchEnv returns the variables that Enroot's hook sets for an image with PYTORCH_VERSION.
func pyTorchEnv(task Env) Env {
	const firstPort, ports = 61000, 4536 // above Linux's ephemeral ports
	env := Env{"WORLD_SIZE": task["SLURM_NTASKS"], "RANK": task["SLURM_PROCID"], "LOCAL_RANK": task["SLURM_LOCALID"]}
	if hosts, err := ExpandHosts(task["SLURM_STEP_NODELIST"]); err == nil && len(hosts) > 0 {
		env["MASTER_ADDR"] = hosts[0]
	}
	job, _ := strconv.Atoi(task["SLURM_JOB_ID"])
	env.setNumber(firstPort+job%ports, "MASTER_PORT")
	if task["SLURM_STEP_NUM_TASKS"] != task["SLURM_STEP_NUM_NODES"] {
		env["OMP_NUM_THREADS"] = "1"
	}
	return env
}
