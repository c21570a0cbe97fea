package jobspec

import (
	"strings"
	"time"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/lazyregexp"
)

const (
	maxPoolHosts        = 5000
	maxPoolLabels       = 15 // a join token has at most 16 labels, and one is the pool's name
	maxPoolCommandWords = 64
	maxPoolWordBytes    = 1024
	maxPoolTimeout      = 30 * 24 * time.Hour
	minPoolTimeout      = time.Second
)

// poolNamePattern makes the names of a pool's hosts valid as host names and as instance names in clouds.
var poolNamePattern = lazyregexp.New(`^[a-z][a-z0-9-]{0,39}$`)

// ValidatePool validates the untrusted settings of a node pool. A returned error is an ErrorList.
func ValidatePool(p *pb.PoolSpec) error {
	c := &validator{}
	if p == nil {
		c.addErrorf("", "the pool is missing")
		return c.errs.errOrNil()
	}
	if !poolNamePattern().MatchString(p.Name) {
		c.addErrorf("name", "invalid pool name %s", quoteInput(p.Name)).Hint("use at most 40 lowercase letters, digits and hyphens, and start with a letter")
	}
	if p.MaxHosts < 0 || p.MaxHosts > maxPoolHosts {
		c.addErrorf("max_hosts", "invalid maximum of %d hosts", p.MaxHosts).Hint("use a number from 0 to %d", maxPoolHosts)
	} else if p.MinHosts < 0 || p.MinHosts > p.MaxHosts {
		c.addErrorf("min_hosts", "invalid minimum of %d hosts", p.MinHosts).Hint("use a number from 0 to the maximum, which is %d", p.MaxHosts)
	}
	c.checkPoolShape(p)
	c.checkPoolCommand("create_command", p.CreateCommand)
	c.checkPoolCommand("delete_command", p.DeleteCommand)
	c.checkPoolTimeout("idle_timeout_ms", p.IdleTimeoutMs)
	c.checkPoolTimeout("start_timeout_ms", p.StartTimeoutMs)
	return c.errs.errOrNil()
}

// ValidateDeleteCommand is like ValidatePool for only a delete command.
func ValidateDeleteCommand(command []string) error {
	c := &validator{}
	c.checkPoolCommand("delete_command", command)
	return c.errs.errOrNil()
}

func (vl *validator) checkPoolShape(p *pb.PoolSpec) {
	switch {
	case p.Gpus < 0 || p.Gpus > limits.Devices:
		vl.addErrorf("gpus", "invalid number of GPUs %d", p.Gpus).Hint("use a number from 0 to %d", limits.Devices)
	case p.Gpus > 0 && p.GpuModel == "":
		vl.addErrorf("gpu_model", "the pool has GPUs but no GPU model").Hint("set the model that llmos nodes shows for such a host, such as H100-80GB")
	}
	vl.checkString("gpu_model", p.GpuModel, limits.IDBytes)
	if p.CpuMilli <= 0 || p.CpuMilli > 1<<40 {
		vl.addErrorf("cpu_milli", "the number of CPU cores is missing or invalid").Hint("set the cores of one host, such as 96")
	}
	if p.MemoryBytes < 64<<20 || p.MemoryBytes > 1<<50 {
		vl.addErrorf("memory_bytes", "the amount of memory is missing or out of range").Hint("set the memory of one host, such as 1TiB")
	}
	if _, set := p.Labels["pool"]; set {
		vl.addErrorf("labels", "the label pool cannot be set, because its value is the pool's name").Hint("use another label name")
	}
	if len(p.Labels) > maxPoolLabels {
		vl.addErrorf("labels", "the pool has %d labels; the limit is %d", len(p.Labels), maxPoolLabels)
		return
	}
	vl.checkLabels(p.Labels)
}

func (vl *validator) checkPoolCommand(field string, command []string) {
	const hint = "use the file name of a program in the servers' --pool-commands directory"
	switch {
	case len(command) == 0:
		vl.addErrorf(field, "the command is missing").Hint(hint)
	case command[0] == "" || strings.HasPrefix(command[0], ".") || strings.ContainsAny(command[0], `/\`):
		vl.addErrorf(field, "invalid program name %s", quoteInput(command[0])).Hint(hint)
	case len(command) > maxPoolCommandWords:
		vl.addErrorf(field, "the command has %d words; the limit is %d", len(command), maxPoolCommandWords)
	default:
		for _, word := range command {
			vl.checkString(field, word, maxPoolWordBytes)
		}
	}
}

func (vl *validator) checkPoolTimeout(field string, ms int64) {
	if ms != 0 && (ms < minPoolTimeout.Milliseconds() || ms > maxPoolTimeout.Milliseconds()) {
		vl.addErrorf(field, "the timeout is out of range").Hint("use a duration from 1s to 30d")
	}
}
