package servecmd

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

const keyLong = `Manage the API keys that clients use to call services through the model gateway.

OpenAI clients accept the key as their API key. Other HTTP clients send the header
"Authorization: Bearer KEY". llmos attributes usage to the service's queue and to the user who
created the key.

Operators manage all API keys of their queues. Members create, list and revoke their own personal
keys.

To manage the cluster's internal CA, gossip and content keys, see "llmos keys".`

// KeyCommand returns the command llmos key.
func KeyCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "key", Short: "Manage API keys for clients of the model gateway", Long: keyLong,
		Args:    clibase.RequireArgCount(0, 0, "the subcommand create, ls, rm or ca"),
		Example: "  llmos key create --name web\n  llmos key ls\n  llmos key rm web",
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(keyCreateCommand(a), keyListCommand(a), keyRemoveCommand(a), keyCACommand(a))
	return cmd
}

// keyCreateFlags holds the flags of `llmos key create`.
type keyCreateFlags struct {
	conn                         clibase.ConnectionFlags
	output                       clibase.OutputFormat
	name, queue                  string
	expires                      string
	requestsPerMin, tokensPerMin string
	control, quiet               bool
}

func keyCreateCommand(a *clibase.App) *cobra.Command {
	o := &keyCreateFlags{}
	cmd := &cobra.Command{
		Use: "create", Short: "Create an API key", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Create an API key and print the key to standard output. You cannot display the key again, because
the cluster stores only its hash.

If you are not an operator of the key's queue, you get a personal key. A personal key stops working
when your login ends or when you lose the member role. In a task, the key ends with the job's attempt.`,
		Example: "  llmos key create --name web\n" +
			"  llmos key create --name notebook --queue vision --expires 30d --requests-per-min 60 --tokens-per-min 100k\n" +
			"  export OPENAI_API_KEY=$(llmos key create -q)",
		RunE: func(cmd *cobra.Command, _ []string) error {
			req, err := o.buildRequest()
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				req.Queue = cmp.Or(req.Queue, s.ContextQueue())
				resp, err := s.CreateAccessKey(ctx, req)
				if err != nil {
					return err
				}
				return a.PrintResult(&o.output, resp, func() {
					a.Printf("%s\n", resp.Key)
					if !o.quiet {
						a.Eprintf("%s\n", a.StderrColorizer().Colorize(clibase.StyleFaint, "  save this API key now, because it cannot be shown again; "+formatAPIKeyScope(a, resp.Record)))
						a.Eprintf("%s", formatKeyUsage(a.StderrColorizer(), findGatewayAccess(ctx, s)))
					}
				})
			})
		},
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	f := cmd.Flags()
	f.SortFlags = false
	f.StringVar(&o.name, "name", "", "give the API key a `NAME`, such as the name of the client application")
	f.StringVar(&o.queue, "queue", "",
		"restrict the API key to services in `QUEUE` and its child queues; / means all of your queues (default: your default queue)")
	f.StringVar(&o.expires, "expires", "", "make the API key expire after `DURATION`, such as 30d (default: never)")
	f.StringVar(&o.requestsPerMin, "requests-per-min", "", "limit the API key to `N` requests per minute (default: no limit)")
	f.StringVar(&o.tokensPerMin, "tokens-per-min", "", "limit the API key to `N` prompt and completion tokens per minute, such as 100k (default: no limit)")
	f.BoolVar(&o.control, "control", false, "also allow an inference engine's control endpoints, which load adapters, update weights or pause the engine")
	f.BoolVarP(&o.quiet, "quiet", "q", false, "print only the API key")
	return cmd
}

func (f *keyCreateFlags) buildRequest() (*pb.CreateAccessKeyRequest, error) {
	req := &pb.CreateAccessKeyRequest{Name: f.name, Queue: f.queue, Control: f.control, Limit: &pb.RateLimit{}}
	for _, n := range []struct {
		flag, text string
		into       *int64
	}{{"requests-per-min", f.requestsPerMin, &req.Limit.RequestsPerMin}, {"tokens-per-min", f.tokensPerMin, &req.Limit.TokensPerMin}} {
		if n.text == "" {
			continue
		}
		v, err := jobspec.ParseCount(n.text)
		if err != nil {
			return nil, clibase.ErrorAtField(err, "--"+n.flag)
		}
		*n.into = v
	}
	if f.expires == "" {
		return req, nil
	}
	ms, err := jobspec.ParseDuration(f.expires)
	if err != nil {
		return nil, clibase.ErrorAtField(err, "--expires")
	}
	req.TtlMs = ms
	return req, nil
}

// formatAPIKeyScope describes which services an API key can access and when the key expires.
func formatAPIKeyScope(a *clibase.App, k *pb.AccessKey) string {
	text := "the key grants access to all services"
	if k.GetQueue() != "" {
		text = "the key grants access to the services in queue " + k.Queue
	}
	if len(k.GetPersonal().GetOtherQueues()) > 0 {
		text = "the key grants access to the services in the queues " + strings.Join(keyQueues(k), ", ")
	}
	if k.GetControl() {
		text += ", including their control endpoints,"
	}
	if k.GetExpiresMs() > 0 {
		text += " and expires " + a.FormatFutureTime(k.ExpiresMs)
	}
	if k.GetPersonal() != nil {
		text += "; the key ends with " + formatKeyCreator(k.Personal, "your login")
	}
	return strings.TrimSuffix(text, ",")
}

func keyQueues(k *pb.AccessKey) []string {
	return append([]string{k.Queue}, k.GetPersonal().GetOtherQueues()...)
}

// formatKeyCreator names the job that created a personal key, or returns login if a login created it.
func formatKeyCreator(p *pb.PersonalKey, login string) string {
	if p.JobId != "" {
		return "job " + p.JobId
	}
	return login
}

func keyListCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "ls", Short: "List API keys", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long:    "List API keys with their queues, expiry times and rate limits. The secret key values are not shown.",
		Example: "  llmos key ls\n  llmos key ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListAccessKeys(ctx, &pb.ListAccessKeysRequest{})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() {
					if len(resp.Keys) == 0 {
						a.Eprintf("no API keys found; to create a key, run: llmos key create --name NAME\n")
						return
					}
					clibase.ReplaceUserIDs(ctx, s, resp.Keys, func(k *pb.AccessKey) *string { return &k.User })
					a.PrintTable(apiKeyTable(a, resp.Keys))
				})
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

func apiKeyTable(a *clibase.App, keys []*pb.AccessKey) *clibase.Table {
	t := &clibase.Table{Header: []string{"ID", "NAME", "QUEUE", "USER", "AGE", "EXPIRES", "LIMITS"}, OptionalColumns: []int{3, 4}}
	for _, k := range keys {
		expires := clibase.TableCell{Text: "never"}
		if k.Personal != nil {
			expires.Text = "with " + formatKeyCreator(k.Personal, "login")
		}
		if k.ExpiresMs > 0 {
			if expires.Text = "in " + clibase.FormatDuration(-a.SinceUnixMilli(k.ExpiresMs)); a.SinceUnixMilli(k.ExpiresMs) >= 0 {
				expires = clibase.TableCell{Text: "expired", Color: clibase.ColorRed}
			}
		}
		scope := cmp.Or(strings.Join(keyQueues(k), ","), "all")
		if k.Control {
			scope += " (control)"
		}
		t.AddRow(clibase.PlainCell(k.Id), clibase.PlainCell(cmp.Or(k.Name, "-")), clibase.PlainCell(scope), clibase.PlainCell(cmp.Or(k.User, "-")), clibase.PlainCell(clibase.FormatDuration(a.SinceUnixMilli(k.CreatedMs))), expires,
			clibase.PlainCell(clibase.FormatRateLimit(k.Limit)))
	}
	return t
}

func keyCACommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "ca", Short: "Print the CA certificate with which clients verify the gateways",
		Args:    clibase.RequireArgCount(0, 0, "no arguments"),
		Long:    "Print the cluster's CA certificate in PEM format. During a CA rotation, the output contains both CAs.",
		Example: "  llmos key ca > " + savedCAFile,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				status, err := s.GetStatus(ctx, &pb.GetStatusRequest{})
				if err != nil {
					return err
				}
				if status.GatewayCa == "" {
					return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the servers' release has no CA for gateways").
						Hint("upgrade the servers; to list their releases, run: llmos status")
				}
				a.Printf("%s", status.GatewayCa)
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}

func keyRemoveCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "rm KEY...", Short: "Revoke API keys", Args: clibase.RequireArgCount(1, -1, "the IDs or names of one or more keys"),
		Long: `Revoke API keys by name or ID. Gateways reject new requests that use a revoked key. Requests that
are already in progress continue.`,
		Example: "  llmos key rm web\n  llmos key rm 3f9a12bc04de",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				for _, key := range args {
					if _, err := s.RemoveAccessKey(ctx, &pb.RemoveAccessKeyRequest{Id: key}); err != nil {
						return err
					}
					a.Printf("revoked API key %s\n", key)
				}
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}
