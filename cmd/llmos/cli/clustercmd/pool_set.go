package clustercmd

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonconfig"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// poolSetFlags holds the flags of `llmos pool set`.
type poolSetFlags struct {
	conn                      clibase.ConnectionFlags
	minHosts, maxHosts, gpus  int32
	gpuModel, cpu, memory     string
	create, delete, replaces  string
	idleTimeout, startTimeout string
	labels                    []string
}

const poolSetLong = `Create a node pool, or change the settings that you specify. A new pool needs --max, --cpu, --memory,
--create and --delete.

Each command is the name of a program in the servers' --pool-commands directory, followed by arguments that
are separated by spaces. The leader runs the program without a shell. The environment variable
LLMOS_POOL_HOST has the name of the host. The create command also receives LLMOS_POOL_JOIN and
LLMOS_POOL_TOKEN, for the agent's --join and --token-file. The delete command must succeed if the host does
not exist.

Each host keeps the delete command that the pool had when it created the host. To correct the command of
existing hosts, use --delete with --replaces. To move a pool to another zone, change --create and --delete
together.

This command also ends the pool's retry delay. Without flags, the command does nothing else. The removal of
a pool continues unless you specify --max.`

func poolSetCommand(a *clibase.App) *cobra.Command {
	o := &poolSetFlags{}
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Create or change a node pool", Long: poolSetLong,
		Args: clibase.RequireArgCount(1, 1, "the name of one pool"),
		Example: "  llmos pool set h100 --max 16 --gpus 8 --gpu-model H100-80GB --cpu 96 --memory 1TiB \\\n" +
			"    --create 'cloud create' --delete 'cloud delete'\n" +
			"  llmos pool set h100 --min 2 --idle-timeout 30m",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListPools(ctx, &pb.ListPoolsRequest{})
				if err != nil {
					return err
				}
				spec, verb := &pb.PoolSpec{Name: args[0]}, "created"
				req := &pb.SetPoolRequest{}
				for _, p := range resp.Pools {
					if p.Spec.Name == args[0] {
						spec, verb = p.Spec, "updated"
						req.Removing = p.Removing && !cmd.Flags().Changed("max")
					}
				}
				if verb == "created" && !cmd.Flags().Changed("max") {
					return clibase.InvalidInputf("there is no pool %s, and a new pool needs --max", fault.Quoted(args[0])).Hint("for an example, run: llmos pool set --help")
				}
				req.Pool = spec
				old := proto.CloneOf(spec)
				if err := o.applyToRequest(req, cmd.Flags()); err != nil {
					return err
				}
				if _, err := s.SetPool(ctx, req); err != nil {
					f := fault.From(err)
					if field, _, _ := strings.Cut(f.Fault.Field, "."); flagByPoolField[field] != "" {
						return f.At(flagByPoolField[field], 0)
					}
					return err
				}
				if verb == "updated" && req.ReplaceDelete == nil {
					explainPoolCommandChange(a, old, spec)
				}
				if req.Removing {
					a.Printf("pool %s is still being removed; to cancel the removal, run: llmos pool set %s --max %d\n", spec.Name, spec.Name, spec.MaxHosts)
					return nil
				}
				a.Printf("%s pool %s, which has between %d and %d hosts\n", verb, spec.Name, spec.MinHosts, spec.MaxHosts)
				if nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{}); err == nil && !slices.ContainsFunc(nodes.Nodes, func(v *pb.NodeView) bool { return v.Node.PoolHost == "" }) {
					a.Eprintf("warning: the cluster has no permanent node, so users cannot upload code while the pools have no hosts, and a pool keeps its last host for the logs and data on that host; add one node that is not in a pool\n")
				}
				return nil
			})
		},
	}
	o.conn.AddFlags(cmd)
	f := cmd.Flags()
	f.Int32Var(&o.minHosts, "min", 0, "keep at least `N` hosts, even if they are idle")
	f.Int32Var(&o.maxHosts, "max", 0, "never have more than `N` hosts, including those that are starting or being deleted")
	f.Int32Var(&o.gpus, "gpus", 0, "expect `N` GPUs in each host")
	f.StringVar(&o.gpuModel, "gpu-model", "", "expect GPUs of this `MODEL`, such as H100-80GB")
	f.StringVar(&o.cpu, "cpu", "", "expect this number of `CORES` in each host")
	f.StringVar(&o.memory, "memory", "", "expect this `SIZE` of memory in each host, such as 1TiB")
	f.StringArrayVar(&o.labels, "label", nil, "set the label `NAME=VALUE` on new nodes (repeatable); replaces all labels of the pool")
	f.StringVar(&o.create, "create", "", "create a host with `COMMAND`")
	f.StringVar(&o.delete, "delete", "", "delete a host with `COMMAND`")
	f.StringVar(&o.replaces, "replaces", "", "use --delete only in place of `COMMAND`, including for the hosts that exist")
	f.StringVar(&o.idleTimeout, "idle-timeout", "", "release a host that has had no task for `DURATION` (default: 10m)")
	f.StringVar(&o.startTimeout, "start-timeout", "", "delete a host that has not joined after `DURATION`, and stop each command after that time (default: 15m)")
	return cmd
}

// explainPoolCommandChange prints the consequences of changing only one of a pool's two commands.
func explainPoolCommandChange(a *clibase.App, old, spec *pb.PoolSpec) {
	keepsCreate := slices.Equal(old.CreateCommand, spec.CreateCommand)
	keepsDelete := slices.Equal(old.DeleteCommand, spec.DeleteCommand)
	if keepsCreate == keepsDelete {
		return
	}
	a.Eprintf("new hosts are created with %q and deleted with %q; if the two commands do not match, change the other command now\n",
		strings.Join(spec.CreateCommand, " "), strings.Join(spec.DeleteCommand, " "))
	if keepsCreate {
		a.Eprintf("existing hosts keep their delete command; to correct that command, repeat this change with --replaces %q\n", strings.Join(old.DeleteCommand, " "))
	}
}

// flagByPoolField maps each field of a pool to the flag that sets the field.
var flagByPoolField = map[string]string{"min_hosts": "--min", "max_hosts": "--max", "gpus": "--gpus", "gpu_model": "--gpu-model", "cpu_milli": "--cpu",
	"memory_bytes": "--memory", "labels": "--label", "create_command": "--create", "delete_command": "--delete",
	"idle_timeout_ms": "--idle-timeout", "start_timeout_ms": "--start-timeout"}

// applyToRequest copies the flags that are set to req, which has the pool's current settings.
func (o *poolSetFlags) applyToRequest(req *pb.SetPoolRequest, flags *pflag.FlagSet) error {
	current := req.Pool.DeleteCommand
	if err := o.applyTo(req.Pool, flags); err != nil {
		return err
	}
	if !flags.Changed("replaces") {
		return nil
	}
	if !flags.Changed("delete") {
		return clibase.InvalidInputf("--replaces cannot be used without --delete").Hint("add the corrected command with --delete")
	}
	req.ReplaceDelete = &pb.DeleteCommandReplacement{OldCommand: strings.Fields(o.replaces), NewCommand: req.Pool.DeleteCommand}
	if !slices.Equal(current, req.ReplaceDelete.OldCommand) {
		req.Pool.DeleteCommand = current
	}
	return nil
}

// applyTo copies the flags that are set to spec.
func (o *poolSetFlags) applyTo(spec *pb.PoolSpec, flags *pflag.FlagSet) (first error) {
	flags.Visit(func(f *pflag.Flag) {
		var err error
		switch f.Name {
		case "min":
			spec.MinHosts = o.minHosts
		case "max":
			spec.MaxHosts = o.maxHosts
		case "gpus":
			spec.Gpus = o.gpus
		case "gpu-model":
			spec.GpuModel = o.gpuModel
		case "cpu":
			spec.CpuMilli, err = jobspec.ParseCPU(o.cpu)
		case "memory":
			spec.MemoryBytes, err = jobspec.ParseBytes(o.memory)
		case "label":
			spec.Labels, err = daemonconfig.ParseLabels(o.labels)
		case "create":
			spec.CreateCommand, err = splitPoolCommand(o.create)
		case "delete":
			spec.DeleteCommand, err = splitPoolCommand(o.delete)
		case "idle-timeout":
			spec.IdleTimeoutMs, err = jobspec.ParseDuration(o.idleTimeout)
		case "start-timeout":
			spec.StartTimeoutMs, err = jobspec.ParseDuration(o.startTimeout)
		}
		if err != nil && first == nil {
			first = clibase.ErrorAtField(err, "--"+f.Name)
		}
	})
	return first
}

func splitPoolCommand(text string) ([]string, error) {
	if strings.ContainsAny(text, `"'$|;&<>`) {
		return nil, clibase.InvalidInputf("the command contains shell syntax, but no shell runs the command").Hint("move quotes, variables and pipes into the program")
	}
	return strings.Fields(text), nil
}
