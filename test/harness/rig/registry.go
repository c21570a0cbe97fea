package rig

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/wait"
)

// registryConf is a minimal registry configuration that allows deleting images.
const registryConf = `version: 0.1
log: {level: error}
storage: {filesystem: {rootdirectory: %s}, delete: {enabled: true}}
http: {addr: %q}
`

// Registry is a private container image registry for tests. It listens on loopback.
type Registry struct {
	Addr string // host:port, which is the prefix of the registry's image names

	dir string
	cmd *exec.Cmd
}

// RegistrySkipReason returns the reason why this machine cannot start a Registry, or "" if it can.
func RegistrySkipReason() string {
	if _, err := exec.LookPath("docker-registry"); err != nil {
		return "docker-registry is not installed (Debian: docker-registry)"
	}
	return ""
}

// StartRegistry starts an empty Registry.
func StartRegistry(ctx context.Context) (*Registry, error) {
	port, err := FreePort()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "llmos-registry-")
	if err != nil {
		return nil, err
	}
	r := &Registry{Addr: fmt.Sprintf("127.0.0.1:%d", port), dir: dir}
	conf := filepath.Join(dir, "conf.yml")
	if err := os.WriteFile(conf, fmt.Appendf(nil, registryConf, filepath.Join(dir, "data"), r.Addr), 0o644); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	r.cmd = exec.Command("docker-registry", "serve", conf)
	if err := r.cmd.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err = wait.Poll(ctx, func() error {
		resp, err := http.Get("http://" + r.Addr + "/v2/")
		if err == nil {
			err = resp.Body.Close()
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, r.Remove())
	}
	return r, nil
}

// Remove stops the registry and deletes its images.
func (r *Registry) Remove() error {
	_ = r.cmd.Process.Signal(syscall.SIGTERM)
	_ = r.cmd.Wait()
	return os.RemoveAll(r.dir)
}

// BuildImage builds an image like EngineImage, with changes as additional Dockerfile instructions.
func (e *Engine) BuildImage(ctx context.Context, image string, changes ...string) error {
	return e.loadImage(ctx, image, []string{"tmp/"}, append(changes, "ENV PATH=/bin")...)
}

// Publish builds an image with BuildImage, pushes it to the registry in the image name, and deletes
// the local copy.
func (e *Engine) Publish(ctx context.Context, image string, changes ...string) error {
	if err := e.BuildImage(ctx, image, changes...); err != nil {
		return err
	}
	name, tag := image[:strings.LastIndexByte(image, ':')], image[strings.LastIndexByte(image, ':')+1:]
	output, err := e.Do(ctx, http.MethodPost, "/images/"+name+"/push?tag="+url.QueryEscape(tag))
	if err == nil && strings.Contains(output, `"error"`) {
		err = fmt.Errorf("publish the image: %s", output)
	}
	if err != nil {
		return err
	}
	_, err = e.Do(ctx, http.MethodDelete, "/images/"+image)
	return err
}

// Pull pulls an image directly through the daemon, as a user would.
func (e *Engine) Pull(ctx context.Context, image string) error {
	at := strings.LastIndexByte(image, ':')
	output, err := e.Do(ctx, http.MethodPost, "/images/create?fromImage="+image[:at]+"&tag="+image[at+1:])
	if err == nil && strings.Contains(output, `"error"`) {
		err = fmt.Errorf("pull the image: %s", output)
	}
	return err
}

// Do sends an API request to the daemon and returns the response body.
func (e *Engine) Do(ctx context.Context, method, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	resp, err := e.sendRequest(ctx, method, path, nil)
	if err != nil {
		return "", err
	}
	defer resp.Close()
	output, err := io.ReadAll(resp)
	return string(output), err
}
