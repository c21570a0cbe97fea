//go:build linux

package daemon

import (
	"time"

	"github.com/spf13/pflag"

	"llmos/agent/hooks"
	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/server/jobspec"
)

// hookFlags holds the flags of `llmos agent` that configure the site's hooks.
type hookFlags struct {
	prolog, epilog, healthCheck, reboot    string
	timeout, healthTimeout, healthInterval string
	scope                                  string
}

func (h *hookFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&h.prolog, "prolog", "", "run this executable `FILE` as the agent's user before each task; a failure drains the node and reschedules the job")
	f.StringVar(&h.epilog, "epilog", "", "run this executable `FILE` as the agent's user after each task; a failure drains the node")
	f.StringVar(&h.healthCheck, "health-check", "", "run this executable `FILE` periodically as the agent's user; a failure drains the node until the check passes")
	f.StringVar(&h.reboot, "reboot-program", "", "allow \"llmos maintain --reboot\" to reboot the host with this executable `FILE`, such as /sbin/reboot")
	f.StringVar(&h.scope, "hook-scope", "task", "run the prolog and the epilog once for each `SCOPE`: task, or job for all tasks of a job's attempt on this node, as in Slurm")
	f.StringVar(&h.timeout, "hook-timeout", "5m", "kill a prolog, epilog or reboot program that runs longer than `DURATION`")
	f.StringVar(&h.healthTimeout, "health-timeout", "1m", "kill and fail a health check that runs longer than `DURATION`")
	f.StringVar(&h.healthInterval, "health-interval", "5m", "wait for `DURATION` between health checks")
	daemonconfig.MarkPathFlags(f, "prolog", "epilog", "health-check", "reboot-program")
}

func (c *Commands) hookConfig(h *hookFlags) (cfg hooks.Config, err error) {
	if h.scope != "" && h.scope != "task" && h.scope != "job" {
		return cfg, cmdutil.InvalidInputf("invalid scope %q: must be task or job", h.scope).At("--hook-scope", 0)
	}
	cfg.PerJob = h.scope == "job"
	for _, p := range []struct {
		path string
		into *string
	}{{h.prolog, &cfg.Prolog}, {h.epilog, &cfg.Epilog}, {h.healthCheck, &cfg.HealthCheck}, {h.reboot, &cfg.Reboot}} {
		if *p.into, err = c.AbsPath(p.path); err != nil {
			return cfg, err
		}
	}
	for _, d := range []struct {
		text, flag string
		limit      time.Duration
		into       *time.Duration
	}{
		{h.timeout, "--hook-timeout", time.Hour, &cfg.Timeout}, {h.healthTimeout, "--health-timeout", time.Hour, &cfg.HealthTimeout},
		{h.healthInterval, "--health-interval", 24 * time.Hour, &cfg.HealthInterval},
	} {
		if d.text == "" {
			continue
		}
		ms, err := jobspec.ParseDuration(d.text)
		if err != nil {
			return cfg, cmdutil.ErrorAtField(err, d.flag)
		}
		if ms < time.Second.Milliseconds() || ms > d.limit.Milliseconds() {
			return cfg, cmdutil.InvalidInputf("invalid duration %s: must be from 1s to %s", d.text, jobspec.FormatDuration(d.limit.Milliseconds())).At(d.flag, 0)
		}
		*d.into = time.Duration(ms) * time.Millisecond
	}
	return cfg, nil
}
