package exec

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"llmos/proto/util/removeall"
)

// This file runs the container of a Slurm step in the sandbox of an imported image.

// StepImage is an unpacked image whose files belong to the task's user.
type StepImage struct {
	Root string   `json:"root"`
	Env  []string `json:"env"`
}

// runImportedStep waits for the exit of the container. spec is the result of forStepContainer.
func (s *shim) runImportedStep(ctx context.Context, spec Spec, c StepContainer) error {
	spec.ApptainerPath = ""
	spec.Mounts = slices.Concat([]Mount{{Source: TempDir(s.dir), Target: "/tmp"}}, spec.Mounts)
	spec.CheckpointDir = ""
	own := spec.Env
	if err := spec.UseImage(s.dir, c.Imported.Root, ImageConfig{Env: c.Imported.Env}); err != nil {
		return err
	}
	spec.Env = lastValues(slices.Concat(c.Imported.Env, own, spec.Imported.GPUs.Env)) // no default may override the script's value
	layers, err := createStepLayers(ImageLayersDir(s.dir), c, spec)
	if !c.KeepsLayer {
		defer func() { _ = removeall.Writable(layers) }() // the agent removes the rest with the task
	}
	if err != nil {
		return err
	}
	spec.Imported.Layers = layers
	spec.Imported.IsReadOnly = c.Layer == ""
	l := newImageLaunchConfig(s.dir, spec)
	if l.image, err = openImageTask(ctx, s.dir, spec, s.tree.group); err != nil {
		return fmt.Errorf("cannot prepare image %s on node %s: %w", spec.Image, spec.NodeName, err)
	}
	return s.runStepProgram(&s.importedSteps, l)
}

// createStepLayers returns the directory for the overlay of a container. A named container keeps its upper layer.
func createStepLayers(parent string, c StepContainer, spec Spec) (dir string, err error) {
	dir = filepath.Join(parent, c.Layer)
	if !c.KeepsLayer {
		if dir, err = os.MkdirTemp(parent, "step-"); err != nil {
			return "", err
		}
	}
	overlay := imageOverlay(dir, c.Imported.Root)
	if err := removeall.Writable(overlay.Work); err != nil { // a volatile overlay leaves a marker that prevents the next mount
		return dir, err
	}
	if err := os.MkdirAll(overlay.Work, 0o700); err != nil {
		return dir, err
	}
	if err := os.Mkdir(overlay.Upper, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return dir, err
	}
	if user := spec.Account.Credential(); user != nil {
		return dir, os.Lchown(overlay.Upper, int(user.Uid), int(user.Gid))
	}
	return dir, nil
}
