package docker

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// Info holds the runtime's system information.
type Info struct {
	Runtimes    map[string]json.RawMessage
	CDISpecDirs []string // empty if the runtime does not support CDI

	LiveRestoreEnabled bool // containers keep running while the daemon is down

	SecurityOptions []string

	DockerRootDir string // directory that stores the images; Podman also sets this field
}

// Rootless reports whether the runtime runs without root privileges. A rootless runtime cannot
// raise resource limits.
func (i Info) Rootless() bool {
	return slices.ContainsFunc(i.SecurityOptions, func(o string) bool { return strings.Contains(o, "rootless") })
}

// UsesBuiltinSeccompProfile reports whether the runtime applies its built-in seccomp profile. The
// result is false if the operator has configured another profile, or if seccomp is unavailable.
func (i Info) UsesBuiltinSeccompProfile() bool {
	return slices.Contains(i.SecurityOptions, "name=seccomp,profile=builtin") ||
		slices.Contains(i.SecurityOptions, "name=seccomp,profile=default") // before Docker 23
}

// Info returns the runtime's system information.
func (c *Client) Info(ctx context.Context) (i Info, err error) {
	err = c.get(ctx, "/info", nil, &i)
	// Podman accepts CDI device requests since version 5.4, but does not report its CDI directories.
	if len(i.CDISpecDirs) == 0 && c.version.isPodmanAtLeast(5, 4) {
		i.CDISpecDirs = []string{"/etc/cdi", "/var/run/cdi"}
	}
	return i, err
}

// ContainerConfig describes a container to create. The fields match the Docker Engine API.
type ContainerConfig struct {
	Image      string
	Cmd        []string `json:",omitempty"` // nil uses the image's command
	Entrypoint []string // nil uses the image's entrypoint; {""} means no entrypoint
	Env        []string
	WorkingDir string `json:",omitempty"`
	User       string
	Labels     map[string]string

	AttachStdin, AttachStdout, AttachStderr, OpenStdin, StdinOnce, Tty bool

	HostConfig HostConfig
}

// HostConfig holds a container's host-specific settings, such as namespaces, mounts, limits and
// devices.
type HostConfig struct {
	NetworkMode    string
	IpcMode        string `json:",omitempty"` // empty uses the runtime's default
	PidMode        string `json:",omitempty"`
	UsernsMode     string `json:",omitempty"`
	Mounts         []Mount
	Memory         int64
	MemorySwap     int64  // limit on memory plus swap
	CPUShares      int64  `json:"CpuShares"`
	CpusetCpus     string `json:",omitempty"` // allowed CPUs; empty means all
	PidsLimit      int64
	OomScoreAdj    int
	ShmSize        int64
	Init           bool
	SecurityOpt    []string
	GroupAdd       []string
	Devices        []Device
	DeviceRequests []DeviceRequest
	Ulimits        []Ulimit
	LogConfig      LogConfig
	RestartPolicy  RestartPolicy
}

// Mount describes a host directory or file that is mounted into a container.
type Mount struct {
	Type, Source, Target string
	ReadOnly             bool
}

// BindMount returns a Mount of the host path source at target.
func BindMount(source, target string, readOnly bool) Mount {
	return Mount{Type: "bind", Source: source, Target: target, ReadOnly: readOnly}
}

// Device is a host device file that a container may use.
type Device struct{ PathOnHost, PathInContainer, CgroupPermissions string }

// Ulimit is a per-process resource limit, such as nofile.
type Ulimit struct {
	Name       string
	Soft, Hard int64
}

// DeviceRequest requests devices from one of the runtime's device drivers.
type DeviceRequest struct {
	Driver       string
	DeviceIDs    []string
	Capabilities [][]string `json:",omitempty"`
}

// LogConfig selects the logging driver for a container's output.
type LogConfig struct{ Type string }

// RestartPolicy controls whether the runtime restarts a container.
type RestartPolicy struct{ Name string }

// Create creates a container and returns the container's ID.
func (c *Client) Create(ctx context.Context, name string, config ContainerConfig) (id string, err error) {
	var created struct {
		ID string `json:"Id"`
	}
	err = c.post(ctx, "/containers/create", url.Values{"name": {name}}, config, &created)
	return created.ID, err
}

// Start starts a container.
func (c *Client) Start(ctx context.Context, id string) error {
	return c.post(ctx, "/containers/"+id+"/start", nil, nil, nil)
}

// Kill sends a signal to the container's main process.
func (c *Client) Kill(ctx context.Context, id, signal string) error {
	return c.post(ctx, "/containers/"+id+"/kill", url.Values{"signal": {signal}}, nil, nil)
}

// ContainerState is the status of a running or exited container.
type ContainerState struct {
	Running, OOMKilled bool
	PID                int `json:"Pid"`
	ExitCode           int
	Error              string
}

// Container is the runtime's description of a container.
type Container struct {
	ID          string `json:"Id"`
	State       ContainerState
	Labels      map[string]string // set only by ListByLabel
	GraphDriver struct{ Data struct{ UpperDir string } }
}

// Inspect returns the details of a container. If the container does not exist, the error satisfies
// IsNotFound.
func (c *Client) Inspect(ctx context.Context, id string) (k Container, err error) {
	return k, c.get(ctx, "/containers/"+id+"/json", nil, &k)
}

// ListByLabel returns the containers, running or not, whose label has the given value. Only ID and
// Labels are set.
func (c *Client) ListByLabel(ctx context.Context, label, value string) ([]Container, error) {
	filter, err := json.Marshal(map[string][]string{"label": {label + "=" + value}})
	if err != nil {
		return nil, err
	}
	var found []struct {
		ID     string `json:"Id"`
		Labels map[string]string
	}
	if err := c.get(ctx, "/containers/json", url.Values{"all": {"1"}, "filters": {string(filter)}}, &found); err != nil {
		return nil, err
	}
	out := make([]Container, len(found))
	for i, f := range found {
		out[i] = Container{ID: f.ID, Labels: f.Labels}
	}
	return out, nil
}

// StatPath returns the mode of a path in a container, without following a symbolic link. The
// container need not be running. If the path does not exist, the error satisfies IsNotFound.
func (c *Client) StatPath(ctx context.Context, id, path string) (fs.FileMode, error) {
	r, err := c.newRequest(ctx, http.MethodHead, "/containers/"+id+"/archive", url.Values{"path": {path}}, nil)
	if err != nil {
		return 0, err
	}
	resp, err := c.http.Do(r)
	if err != nil {
		return 0, markUnreachable(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return 0, decodeAPIError(resp)
	}
	var stat struct {
		Mode fs.FileMode `json:"mode"`
	}
	data, err := base64.StdEncoding.DecodeString(resp.Header.Get("X-Docker-Container-Path-Stat"))
	if err == nil {
		err = json.Unmarshal(data, &stat)
	}
	return stat.Mode, err
}

// Remove kills a container and deletes the container and its anonymous volumes. It returns nil if
// the container does not exist or is already being removed.
func (c *Client) Remove(ctx context.Context, id string) error {
	err := c.callJSON(ctx, http.MethodDelete, "/containers/"+id, url.Values{"force": {"1"}, "v": {"1"}}, nil, nil)
	if IsNotFound(err) || IsConflict(err) && strings.Contains(err.Error(), "already in progress") {
		return nil
	}
	return err
}

// SetPaused freezes or thaws all processes of a container.
func (c *Client) SetPaused(ctx context.Context, id string, isPaused bool) error {
	if isPaused {
		return c.post(ctx, "/containers/"+id+"/pause", nil, nil, nil)
	}
	return c.post(ctx, "/containers/"+id+"/unpause", nil, nil, nil)
}

// podmanWaitInterval is how often Podman polls for a container's exit. Wait uses Podman's native
// endpoint to set the interval. With the Docker-compatible endpoint, Podman 4.3 polls in a busy
// loop and takes a CPU from the container.
const podmanWaitInterval = "20ms"

// Wait blocks until the container is not running, and returns the exit code.
func (c *Client) Wait(ctx context.Context, id string) (code int, err error) {
	if c.version.Kind == "podman" {
		err = c.post(ctx, "/libpod/containers/"+id+"/wait", url.Values{"interval": {podmanWaitInterval}}, nil, &code)
		return code, err
	}
	var end struct {
		StatusCode int
		Error      *struct{ Message string }
	}
	if err := c.post(ctx, "/containers/"+id+"/wait", nil, nil, &end); err != nil {
		return 0, err
	}
	if end.Error != nil && end.Error.Message != "" {
		return end.StatusCode, fmt.Errorf("wait for the container: %s", end.Error.Message)
	}
	return end.StatusCode, nil
}
