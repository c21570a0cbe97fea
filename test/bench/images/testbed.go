package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"llmos/test/harness/rig/wires"
	"llmos/test/harness/wait"
)

const (
	linkMbit     = 400
	registryAddr = "10.77.0.2:5000"
	firstImage   = registryAddr + "/pytorch:1"
	baseImage    = registryAddr + "/pytorch:base"
	rebuiltImage = registryAddr + "/pytorch:2"

	// Nodes 0 and 1 form the initial cluster. The nodes that start at once follow the later cold node.
	coldNode    = 2
	firstOfMany = 3

	registryConfig = "version: 0.1\nlog: {level: error}\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: %q}\n"
)

var (
	registryHost = wires.Host{Name: "registry", IP: "10.77.0.2"}
	serverHost   = wires.Host{Name: "server", IP: "10.77.0.3"}
)

// testbed is the virtual network with its registry.
type testbed struct {
	registry *exec.Cmd
	layers   []layer
}

type layer struct {
	name, digest string
	size         int64
}

func nodeHost(i int) wires.Host {
	return wires.Host{Name: fmt.Sprintf("agent%d", i+1), IP: fmt.Sprintf("10.77.0.%d", 10+i)}
}

func tempPath(name string) string { return filepath.Join(os.TempDir(), name) }

// startDaemon starts a program on a host. The program ends with the PID namespace at the latest.
func startDaemon(host wires.Host, logFile string, args ...string) (*exec.Cmd, error) {
	log, err := os.Create(logFile)
	if err != nil {
		return nil, err
	}
	args = slices.Concat(wires.CommandPrefix(host.Name), args)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout = log
	cmd.Stderr = log
	return cmd, errors.Join(cmd.Start(), log.Close())
}

func startTestbed(ctx context.Context) (*testbed, error) {
	hosts := []wires.Host{registryHost, serverHost}
	for i := range firstOfMany + *nodes {
		hosts = append(hosts, nodeHost(i))
	}
	network, err := wires.New(hosts)
	if err != nil {
		return nil, err
	}
	t := &testbed{}
	if err := t.startRegistry(ctx); err != nil {
		return nil, err
	}
	for _, host := range hosts {
		// SetRate limits what the host sends. The queue on its bridge port limits what it receives.
		limit := exec.Command("tc", "qdisc", "add", "dev", host.Name, "root", "tbf",
			"rate", fmt.Sprintf("%dmbit", linkMbit), "burst", "128k", "latency", "50ms")
		if err := errors.Join(network.SetRate(host.Name, linkMbit), runCommand(limit)); err != nil {
			return nil, err
		}
	}
	return t, nil
}

func (t *testbed) startRegistry(ctx context.Context) (err error) {
	config := fmt.Appendf(nil, registryConfig, filepath.Join(*images, "registry"), registryAddr)
	if err := os.WriteFile(tempPath("registry.yml"), config, 0o644); err != nil {
		return err
	}
	t.registry, err = startDaemon(registryHost, tempPath("registry.log"), "docker-registry", "serve", tempPath("registry.yml"))
	if err != nil {
		return err
	}
	registry, err := name.NewRegistry(registryAddr)
	if err != nil {
		return err
	}
	err = wait.Poll(ctx, func() error {
		_, err := remote.Catalog(ctx, registry)
		return err
	})
	if err != nil {
		return err
	}
	if err := t.publish(baseImage, "base"); err != nil {
		return err
	}
	if err := t.publish(firstImage, "base", "settings-1", "conda-1"); err != nil {
		return err
	}
	return t.publish(rebuiltImage, "base", "settings-2", "conda-2")
}

// publish pushes an image unless the registry has it from an earlier run, and records the image's layers.
func (t *testbed) publish(image string, layers ...string) error {
	ref, err := name.ParseReference(image)
	if err != nil {
		return err
	}
	if _, err := remote.Head(ref); err != nil {
		if err := push(ref, layers); err != nil {
			return err
		}
	}
	stored, err := remote.Image(ref)
	if err != nil {
		return err
	}
	manifest, err := stored.Manifest()
	if err != nil {
		return err
	}
	for i, descriptor := range manifest.Layers {
		l := layer{layers[i], descriptor.Digest.String(), descriptor.Size}
		if !slices.Contains(t.layers, l) {
			t.layers = append(t.layers, l)
		}
	}
	return nil
}

func push(ref name.Reference, layers []string) error {
	config := &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}}
	config.Config.Env = []string{"PATH=/opt/conda/bin:/usr/bin"}
	image, err := mutate.ConfigFile(empty.Image, config)
	if err != nil {
		return err
	}
	for _, layerName := range layers {
		l, err := tarball.LayerFromFile(filepath.Join(*images, layerName+".tar.gz"))
		if err != nil {
			return err
		}
		if image, err = mutate.AppendLayers(image, l); err != nil {
			return err
		}
	}
	return remote.Write(ref, image)
}

// layerSends counts the downloads of each layer in the registry's access log, less an earlier result.
func (t *testbed) layerSends(earlier map[string]int) (map[string]int, error) {
	log, err := os.ReadFile(tempPath("registry.log"))
	sends := map[string]int{}
	for _, l := range t.layers {
		sends[l.name] = bytes.Count(log, []byte(`"GET /v2/pytorch/blobs/`+l.digest)) - earlier[l.name]
	}
	return sends, err
}
