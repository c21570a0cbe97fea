package accesscmd

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// ContextCommand returns the `llmos context` command.
func ContextCommand(a *clibase.App) *cobra.Command {
	cmd := clibase.NewParentCommand("context", "Switch between the clusters that you are logged in to",
		contextListCommand(a), contextUseCommand(a), contextRenameCommand(a), contextRemoveCommand(a), contextSetServersCommand(a), contextQueueCommand(a))
	cmd.Long = `A context is a named login to one cluster. "llmos login" adds a context for each cluster.

Commands use the current context. To use another context for one command or one shell, set
--context or LLMOS_CONTEXT to the context's name or to the cluster's ID.`
	return cmd
}

// withContexts adds --client-dir to cmd, and makes cmd call run with that directory's contexts.
func withContexts(a *clibase.App, cmd *cobra.Command, run func(contexts *credentials.Contexts, args []string) error) *cobra.Command {
	var dir string
	cmd.Flags().StringVar(&dir, "client-dir", "", "use the contexts in `DIR` (default: "+credentials.DefaultClientDirHelp+")")
	clibase.BindFlagToEnv(cmd.Flags(), "client-dir", "LLMOS_CLIENT_DIR")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if slices.Contains(args, "") { // an unset shell variable must not select the current context
			return clibase.InvalidInputf("an argument of %s is empty", cmd.CommandPath())
		}
		contexts, err := a.ListContexts(dir)
		if err != nil {
			return err
		}
		return run(contexts, args)
	}
	return cmd
}

func contextListCommand(a *clibase.App) *cobra.Command {
	var output clibase.OutputFormat
	cmd := &cobra.Command{Use: "ls", Short: "List your contexts", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos context ls"}
	output.AddFlag(cmd)
	return withContexts(a, cmd, func(contexts *credentials.Contexts, _ []string) error {
		type row struct {
			Name      string   `json:"name"`
			Current   bool     `json:"current"`
			ClusterID string   `json:"cluster_id"`
			Servers   []string `json:"servers"`
			Dir       string   `json:"dir"`
		}
		rows := []row{}
		current, _ := contexts.Find(a.Getenv(clibase.ContextEnvVar)) // nil if no context is selected
		for _, c := range contexts.All {
			if c.Err != nil {
				a.Eprintf("llmos: warning: context %s: %s\n", c.Name, fault.From(c.Err).Fault.Message)
			}
			rows = append(rows, row{c.Name, current != nil && c.Dir == current.Dir, c.Config.ClusterID, append([]string{}, c.Config.Servers...), c.Dir})
		}
		slices.SortStableFunc(rows, func(x, y row) int { return strings.Compare(x.Name, y.Name) })
		if output.JSON {
			return json.NewEncoder(a.Out).Encode(map[string]any{"contexts": rows})
		}
		if len(rows) == 0 {
			a.Eprintf("no contexts; to add a context, run: llmos login TOKEN --server ADDR\n")
			return nil
		}
		t := &clibase.Table{Header: []string{"NAME", "CURRENT", "CLUSTER", "SERVERS"}}
		for _, r := range rows {
			mark := ""
			if r.Current {
				mark = "*"
			}
			t.AddRow(clibase.PlainCell(r.Name), clibase.PlainCell(mark), clibase.PlainCell(r.ClusterID),
				clibase.PlainCell(strings.Join(r.Servers, ",")))
		}
		a.PrintTable(t)
		return nil
	})
}

func contextUseCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "use NAME", Short: "Select the context that commands use", Args: clibase.RequireArgCount(1, 1, "one context"), Example: "  llmos context use prod"}
	return withContexts(a, cmd, func(contexts *credentials.Contexts, args []string) error {
		c, err := contexts.Find(args[0])
		if err != nil {
			return err
		}
		if err := contexts.Use(c.Dir); err != nil {
			return err
		}
		a.Printf("switched to context %s\n", c.Name)
		if name := a.Getenv(clibase.ContextEnvVar); name != "" && name != c.Name && name != c.Config.ClusterID {
			a.Eprintf("llmos: warning: %s=%s overrides the current context in this shell\n", clibase.ContextEnvVar, name)
		}
		return nil
	})
}

func contextRenameCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "rename NAME NEW_NAME", Short: "Rename a context", Args: clibase.RequireArgCount(2, 2, "a context and its new name"), Example: "  llmos context rename default prod"}
	return withContexts(a, cmd, func(contexts *credentials.Contexts, args []string) error {
		c, err := contexts.Find(args[0])
		if err != nil {
			return err
		}
		if err := credentials.CheckContextName(args[1]); err != nil {
			return err
		}
		if other := contexts.Named(args[1]); other != nil && other != c {
			return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "context %s already exists", other.Name).Hint("choose another name")
		}
		if err := credentials.SetContextName(c.Dir, c.Config.ClusterID, args[1]); err != nil {
			return err
		}
		a.Printf("renamed context %s to %s\n", c.Name, args[1])
		return nil
	})
}

func contextRemoveCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "rm NAME", Short: "Delete a context and its credentials", Args: clibase.RequireArgCount(1, 1, "one context"), Example: "  llmos context rm staging",
		Long: `Delete a context and its credentials without contacting the cluster. To log in again, you need a new
token or single sign-on. To also revoke the login, run "llmos logout --context NAME" instead.

If you delete the current context, no context is selected until you run "llmos context use".`}
	return withContexts(a, cmd, func(contexts *credentials.Contexts, args []string) error {
		c, err := contexts.Find(args[0])
		if err != nil {
			return err
		}
		if err := credentials.Remove(c.Dir); err != nil {
			return err
		}
		a.Printf("removed context %s\n", c.Name)
		return nil
	})
}

func contextSetServersCommand(a *clibase.App) *cobra.Command {
	var name string
	var timeout time.Duration
	cmd := &cobra.Command{Use: "set-servers HOST:PORT...", Short: "Replace the server addresses of a context", Args: clibase.RequireArgCount(1, -1, "one or more server addresses"),
		Example: "  llmos context set-servers 10.0.0.9:7300\n  llmos context set-servers --context prod 10.0.0.1:7300 10.0.0.2:7300",
		Long: `Replace the saved server addresses of a context, for example after the servers moved or the cluster
was restored on another host. The command saves the addresses only if every address is reachable
and presents a server certificate of the context's cluster.`}
	cmd.Flags().StringVar(&name, "context", "", "change the context `NAME` (default: the current context)")
	cmd.Flags().DurationVar(&timeout, "timeout", clibase.DefaultCallTimeout, "wait at most `DURATION` for each server to respond")
	clibase.BindFlagToEnv(cmd.Flags(), "context", clibase.ContextEnvVar)
	return withContexts(a, cmd, func(contexts *credentials.Contexts, args []string) error {
		c, err := contexts.Find(name)
		if err != nil {
			return err
		}
		config, creds, err := credentials.Load(c.Dir)
		if err != nil {
			return err
		}
		config.Servers, config.External = nil, nil
		for addr := range strings.SplitSeq(strings.Join(args, ","), ",") {
			if err := verifyServer(cmd.Context(), addr, creds, timeout); err != nil {
				return err
			}
			if !slices.Contains(config.Servers, addr) {
				config.Servers = append(config.Servers, addr)
			}
		}
		if err := config.Write(c.Dir); err != nil {
			return err
		}
		a.Printf("context %s now uses %s\n", c.Name, strings.Join(config.Servers, ", "))
		return nil
	})
}

// verifyServer returns an error unless addr is a server of the cluster that issued creds.
func verifyServer(ctx context.Context, addr string, creds *transport.Credentials, timeout time.Duration) error {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return clibase.InvalidInputf("invalid server address %s", fault.Quoted(addr)).Hint("use HOST:PORT, such as 10.0.0.1:7300")
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := transport.Dial(ctx, addr, transport.ProtoGRPC, creds, pb.MemberRole_MEMBER_ROLE_SERVER)
	if err != nil {
		return fault.New(fault.Kind(err), "cannot verify that %s is a server of cluster %s: %s", addr, creds.Identity().ClusterID, fault.From(err).Fault.Message).
			Hint("the context is unchanged; check the address, or add another cluster with: llmos login TOKEN --server %s", addr)
	}
	_ = conn.Close() // only the handshake matters
	return nil
}
