package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"

	"golang.org/x/sync/errgroup"

	"llmos/test/harness/wait"
)

func dockerSocket(node int) string { return "unix://" + tempPath(fmt.Sprintf("docker%d.sock", node)) }

func startDocker(ctx context.Context, node int) error {
	dir := tempPath(fmt.Sprintf("docker%d", node))
	_, err := startDaemon(nodeHost(node), dir+".log", "dockerd", "--host", dockerSocket(node), "--insecure-registry", registryAddr,
		"--data-root", dir+"/data", "--exec-root", dir+"/exec", "--pidfile", dir+".pid",
		"--bridge=none", "--iptables=false", "--storage-driver=overlay2", "--exec-opt", "native.cgroupdriver=cgroupfs")
	if err != nil {
		return err
	}
	return wait.Poll(ctx, func() error { return runCommand(exec.Command("docker", "--host", dockerSocket(node), "version")) })
}

// dockerRun returns an action that runs a command on count nodes at once.
func dockerRun(ctx context.Context, firstNode, count int, image string, command ...string) func() error {
	return func() error {
		var group errgroup.Group
		for i := range count {
			args := []string{"--host", dockerSocket(firstNode + i), "run", "--rm", "--network", "host", image}
			group.Go(func() error { return runCommand(exec.CommandContext(ctx, "docker", slices.Concat(args, command)...)) })
		}
		return group.Wait()
	}
}

func measureDocker(ctx context.Context, t *testbed) (r results, err error) {
	earlierSends, err := t.layerSends(nil)
	if err := errors.Join(err, startDocker(ctx, 0), startDocker(ctx, coldNode)); err != nil {
		return r, err
	}
	if r.first, err = t.measure(ctx, "Docker: first start", 1, dockerRun(ctx, 0, 1, firstImage, importTorch...)); err != nil {
		return r, err
	}
	if r.cold, err = t.measure(ctx, "Docker: later cold node", 1, dockerRun(ctx, coldNode, 1, firstImage, importTorch...)); err != nil {
		return r, err
	}
	if r.warm, err = t.measure(ctx, "Docker: warm start", warmStarts, dockerRun(ctx, coldNode, 1, firstImage, "true")); err != nil {
		return r, err
	}
	if r.rebuilt, err = t.measure(ctx, "Docker: rebuilt image", 1, dockerRun(ctx, coldNode, 1, rebuiltImage, importTorch...)); err != nil {
		return r, err
	}
	for i := range *nodes {
		if err := startDocker(ctx, firstOfMany+i); err != nil {
			return r, err
		}
	}
	image, command := workloadOfMany()
	label := fmt.Sprintf("Docker: %d cold nodes", *nodes)
	if r.many, err = t.measure(ctx, label, 1, dockerRun(ctx, firstOfMany, *nodes, image, command...)); err != nil {
		return r, err
	}
	r.layerSends, err = t.layerSends(earlierSends)
	return r, err
}
