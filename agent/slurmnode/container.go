package slurmnode

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"llmos/agent/exec/procfs"
	"llmos/proto/slurm"
	"llmos/proto/util/ctxtime"
)

// This file starts and shares the containers of steps. See "Containers" in DESIGN.md.

const (
	maxStartingContainers = 8
	maxNamedContainers    = 1024
	maxAgentRetries       = 120 // one each second, while the agent restarts
	containerExitTimeout  = 10 * time.Second
)

// containerTable holds the containers of a node. It is safe for concurrent use.
type containerTable struct {
	tempDir  string
	starting chan struct{}

	mu     sync.Mutex
	lastID uint
	named  map[string]*container
}

func newContainerTable(tempDir string) *containerTable {
	return &containerTable{tempDir: tempDir, starting: make(chan struct{}, maxStartingContainers), named: map[string]*container{}}
}

// container is an image with a writable layer. It runs while at least one step uses it.
type container struct {
	id      uint
	isNamed bool

	mu       sync.Mutex
	image    string
	hasLayer bool
	starts   int
	users    int
	control  *net.UnixConn // closing the connection ends the container
	info     containerInfo
}

// acquire returns the running container for a step. The caller must call release.
func (t *containerTable) acquire(ctx context.Context, spec *slurm.Container) (*container, error) {
	c, err := t.find(spec.Name)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == 0 {
		if err := t.start(ctx, c, spec); err != nil {
			return nil, err
		}
	}
	c.users++
	return c, nil
}

func (t *containerTable) find(name string) (*container, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.named[name]; c != nil {
		return c, nil
	}
	if name != "" && len(t.named) >= maxNamedContainers {
		return nil, fmt.Errorf("--container-name: a job can have at most %d named containers on a node", maxNamedContainers)
	}
	t.lastID++
	c := &container{id: t.lastID, isNamed: name != ""}
	if c.isNamed {
		t.named[name] = c
	}
	return c, nil
}

func (c *container) layerDir() string { return filepath.Join(os.TempDir(), slurm.LayerDirName(c.id)) }

// start requests the container from the agent, and waits for its program to connect. c.mu must be held.
func (t *containerTable) start(ctx context.Context, c *container, spec *slurm.Container) error {
	// Each start has its own socket, because the container of a canceled start can connect late.
	c.starts++
	socket := filepath.Join(t.tempDir, fmt.Sprintf("%d.%d", c.id, c.starts))
	req := slurm.ContainerRequest{Image: cmp.Or(c.image, spec.Image), Mounts: spec.Mounts, Socket: socket, IsNamed: c.isNamed}
	if req.Image == "" {
		return fmt.Errorf("--container-name: this job has no container %q on the node; add --container-image", spec.Name)
	}
	if c.hasLayer = c.hasLayer || spec.Writable; c.hasLayer {
		req.Layer = c.id
		if err := os.MkdirAll(c.layerDir(), 0o700); err != nil {
			return fmt.Errorf("--container-writable: %w", err)
		}
	}
	select {
	case t.starting <- struct{}{}:
		defer func() { <-t.starting }()
	case <-ctx.Done():
		return ctx.Err()
	}
	control, err := connectContainer(ctx, req)
	if err != nil {
		return err
	}
	c.info = containerInfo{}
	if err := gob.NewDecoder(control).Decode(&c.info); err != nil {
		control.Close()
		return fmt.Errorf("--container-image: the container exited during its start: %w", err)
	}
	c.control = control
	c.image = req.Image
	return nil
}

func connectContainer(ctx context.Context, req slurm.ContainerRequest) (*net.UnixConn, error) {
	var listener *net.UnixListener
	err := withShortPath(req.Socket, func(addr *net.UnixAddr) (err error) {
		listener, err = net.ListenUnix("unix", addr)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("--container-image: %w", err)
	}
	listener.SetUnlinkOnClose(false)
	defer os.Remove(req.Socket)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	failed := make(chan error, 1)
	go func() {
		defer listener.Close()
		failed <- requestContainer(ctx, req)
	}()
	control, err := listener.AcceptUnix()
	if err != nil {
		cancel()
		return nil, <-failed
	}
	return control, nil
}

// withShortPath calls use with an alias of path that fits into a socket address.
func withShortPath(path string, use func(*net.UnixAddr) error) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	return use(&net.UnixAddr{Net: "unix", Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(path))})
}

// requestContainer sends req to the agent, and returns why the container has not started or has ended.
func requestContainer(ctx context.Context, req slurm.ContainerRequest) error {
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", os.Getenv("LLMOS_API"))
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	for retries := 0; ; retries++ {
		post, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://agent"+slurm.ContainerPath, bytes.NewReader(body))
		if err != nil {
			return err
		}
		resp, err := client.Do(post)
		if err == nil {
			text, _ := io.ReadAll(io.LimitReader(resp.Body, chunkBytes))
			resp.Body.Close()
			return errors.New(cmp.Or(strings.TrimSpace(string(text)), "--container-image: the container exited during its start"))
		}
		if retries == maxAgentRetries || ctxtime.Sleep(ctx, time.Second) != nil {
			return fmt.Errorf("--container-image: cannot reach the node's agent: %w", err)
		}
	}
}

// release ends the container after its last step. Only a named container keeps its writable layer.
func (c *container) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users--; c.users > 0 {
		return
	}
	exited := make(chan struct{})
	go func(pid int) {
		defer close(exited)
		procfs.WaitForExit(pid)
	}(c.info.RuntimePID)
	c.control.Close()
	select { // the layer is in use until it is unmounted
	case <-exited:
	case <-time.After(containerExitTimeout):
	}
	if c.hasLayer && !c.isNamed {
		_ = os.RemoveAll(c.layerDir()) // the agent removes the rest with the task
	}
}
