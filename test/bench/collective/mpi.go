package main

import (
	"bytes"
	"context"
	_ "embed" // for go:embed
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"llmos/test/harness/rig/wires"
)

//go:embed mpi.py
var mpiProgram string

// agentScript replaces ssh as mpirun's remote shell. It gives each host a distinct hostname.
// Otherwise Open MPI would treat the ranks as local and bypass the link.
const agentScript = `#!/bin/sh
host=$1
shift
exec ip netns exec "$host" unshare --uts sh -c 'hostname "$0" && exec sh -c "$1"' "$host" "$*"
`

// measureOpenMPI measures the same all-reduce with Open MPI. Its ranks run separately because they
// busy-wait and would take CPU time from the other methods. It returns nil if mpirun is not
// installed.
func measureOpenMPI(ctx context.Context, o options, hosts []wires.Host, world, bytesEach int) (map[string]float64, error) {
	if _, err := exec.LookPath("mpirun"); err != nil {
		return nil, nil
	}
	dir, err := os.MkdirTemp("", "llmos-mpi-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	agent := filepath.Join(dir, "agent")
	if err := os.WriteFile(agent, []byte(agentScript), 0o700); err != nil {
		return nil, err
	}
	var places []string
	for _, h := range hosts {
		places = append(places, fmt.Sprintf("%s:%d", h.Name, (world+len(hosts)-1)/len(hosts)))
	}
	settings := []string{"plm_rsh_agent", agent, "plm_rsh_no_tree_spawn", "1", "hwloc_base_binding_policy", "none"}
	if len(hosts) > 1 {
		settings = append(settings, "btl", "tcp,self", "btl_tcp_if_include", "eth0", "oob_tcp_if_include", "eth0")
	}
	args := []string{"unshare", "--uts", "sh", "-c", `hostname "$0" && exec "$@"`, hosts[0].Name,
		"mpirun", "--allow-run-as-root", "--oversubscribe", "-np", strconv.Itoa(world), "-H", strings.Join(places, ",")}
	for i := 0; i < len(settings); i += 2 {
		args = append(args, "--mca", settings[i], settings[i+1])
	}
	args = append(append(wires.CommandPrefix(hosts[0].Name), args...), o.python, "-c", mpiProgram, strconv.Itoa(bytesEach), strconv.Itoa(o.rounds))
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, os.Stderr
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("mpirun: %w", err)
	}
	r, err := parseResult(out.Bytes())
	return r.Seconds, err
}
