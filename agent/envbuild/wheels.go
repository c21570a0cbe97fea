package envbuild

import (
	"cmp"
	"context"
	"crypto/rand"
	"os"
	"path/filepath"

	"llmos/agent/envspec"
)

// This file makes the installers of a build reuse only the wheels that match the build. See "Built wheels"
// in DESIGN.md.

// interceptWheelBuilds replaces the installers' caches of built wheels with b.wheels. The caller must call
// finish after the last installer has run.
func (b *builder) interceptWheelBuilds(ctx context.Context, project string) (finish func() error, err error) {
	scratch := b.scratch
	// If the job reports no version of its secrets, no other build can reuse a wheel that depends on them.
	secretsVersion := cmp.Or(b.Variables[envspec.SecretsVariable], rand.Text())
	b.wheels = &wheelServer{
		dir:          filepath.Join(scratch, "hook"),
		root:         b.root,
		prefix:       b.prefix,
		project:      project,
		setup:        b.Setup,
		owner:        b.Owner,
		env:          b.Env,
		jobVariables: b.Variables,
		secrets:      readSecrets(lookupEnv(b.Env, envspec.SecretsVariable), secretsVersion),
		workdir:      b.Workdir,
		noCache:      b.settings.noCache,
		store:        &wheelStore{node: b.nodeWheelsDir(scratch), received: b.Wheels, used: map[string]string{}},
		log:          b.log,
		variables:    map[string]bool{},
	}
	b.wheels.setupScripts = readSetupScripts(b.Setup, b.Workdir)
	b.wheels.privateStore = &wheelStore{node: filepath.Join(b.wheels.store.node, "private-"+b.Owner), used: map[string]string{}}
	stop, err := b.wheels.start(ctx)
	if err != nil {
		return nil, err
	}
	pip := newPrivateCache("pip", b.sharedCacheDir(ctx, "pip"), scratch)
	uv := newPrivateCache("uv", b.sharedCacheDir(ctx, "uv"), scratch)
	original := b.Env
	b.Env = append(b.Env, pip.variable(), uv.variable(), b.wheels.pythonPath(b.Env))
	return func() error {
		stop()
		pip.close()
		uv.close()
		b.Env = original
		return b.wheels.removeHook()
	}, nil
}

// nodeWheelsDir returns the directory for the wheels that the build compiles.
func (b *builder) nodeWheelsDir(scratch string) string {
	dir := filepath.Join(b.cacheHome(), nodeWheelsDir)
	if os.MkdirAll(dir, 0o755) != nil { // the job has a HOME that is not writable
		return filepath.Join(scratch, nodeWheelsDir)
	}
	return dir
}
