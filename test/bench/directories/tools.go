package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"llmos/test/harness/rig"
)

// sourceName is the base name of the measured directory.
const sourceName = "files"

// tool returns the commands of one program.
type tool struct {
	push, pull func() *exec.Cmd
	job        func() *exec.Cmd // nil if the program runs no jobs
	stop       func()
}

// A starter starts a tool's server in dir. The tool pushes source, and pulls it to pulled/sourceName.
type starter func(ctx context.Context, source, dir, pulled string) (*tool, error)

func llmosStarter(bin string) starter {
	return func(ctx context.Context, source, dir, pulled string) (*tool, error) {
		bin, err := filepath.Abs(bin)
		if err != nil {
			return nil, err
		}
		cluster, err := rig.Start(ctx, rig.Config{Bin: bin, Dir: dir, Servers: 1, Agents: 1, Devices: "none"})
		if err != nil {
			return nil, err
		}
		command := func(args ...string) func() *exec.Cmd {
			return func() *exec.Cmd {
				cmd := cluster.Command(ctx, args...)
				cmd.Env = append(cmd.Environ(), "XDG_CACHE_HOME="+filepath.Join(dir, "cache"))
				return cmd
			}
		}
		return &tool{
			push: command("data", "push", source, sourceName),
			pull: command("pull", sourceName, pulled),
			job:  command("run", "--wait", "--code", "shared", "--workdir", "/", "--input", sourceName, "--", "true"),
			stop: cluster.Close,
		}, nil
	}
}

func startRsync(ctx context.Context, source, dir, pulled string) (*tool, error) {
	ssh, stop, err := rig.StartSSH(ctx, dir)
	if err != nil {
		return nil, err
	}
	stored := "127.0.0.1:" + filepath.Join(dir, sourceName)
	return &tool{
		push: func() *exec.Cmd {
			return exec.CommandContext(ctx, "rsync", "-aH", "--delete", "-e", ssh, source+"/", stored)
		},
		pull: func() *exec.Cmd { return exec.CommandContext(ctx, "rsync", "-aH", "-e", ssh, stored, pulled) },
		stop: stop,
	}, nil
}

func startRestic(ctx context.Context, source, dir, pulled string) (*tool, error) {
	ssh, stop, err := rig.StartSSH(ctx, dir)
	if err != nil {
		return nil, err
	}
	option := "sftp.command=" + strings.ReplaceAll(ssh, `"`, "'") + " 127.0.0.1 -s sftp" // restic parses the option as CSV
	command := func(args ...string) func() *exec.Cmd {
		return func() *exec.Cmd {
			cmd := exec.CommandContext(ctx, "restic", append(args, "-q", "-o", option)...)
			cmd.Dir = filepath.Dir(source)
			cmd.Env = append(os.Environ(), "RESTIC_PASSWORD=benchmark", "RESTIC_CACHE_DIR="+filepath.Join(dir, "cache"),
				"RESTIC_REPOSITORY=sftp:127.0.0.1:"+filepath.Join(dir, "repository"))
			return cmd
		}
	}
	if err := run(command("init")()); err != nil {
		stop()
		return nil, err
	}
	return &tool{push: command("backup", sourceName), pull: command("restore", "latest", "--target", pulled), stop: stop}, nil
}
