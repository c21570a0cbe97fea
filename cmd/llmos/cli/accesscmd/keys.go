package accesscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const keysLong = `Show the age and fingerprint of the cluster's internal keys, and the progress of any key rotation.

The cluster has three internal keys:
  ca       The certificate authority (CA), which signs the certificates of servers, agents and users.
  gossip   The key that encrypts the membership messages between servers and agents.
  content  The source of the keys that encrypt artifact and checkpoint transfers between nodes.

To manage API keys for clients of the model gateway, see "llmos key".`

// KeysCommand returns the `llmos keys` command.
func KeysCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "keys", Short: "Show or rotate the cluster's CA, gossip and content keys", Long: keysLong, Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos keys\n  llmos keys rotate gossip --dry-run"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			keys, err := pb.NewKeyServiceClient(s).ListKeys(ctx, &pb.ListKeysRequest{})
			if err == nil {
				a.Printf("%s", formatClusterKeys(keys, time.Now()))
			}
			return err
		})
	}
	cmd.AddCommand(keysRotateCommand(a))
	return cmd
}

const keysRotateLong = `Rotate the cluster's certificate authority (ca), gossip key (gossip) or content key (content) without
downtime.

For the CA and the gossip key, llmos distributes the new key before using it, and removes the old key
last. Run "llmos keys" to see the progress, and the servers or agents that the rotation is waiting for.

A rotation of the content key completes immediately. Transfers that start afterwards use new keys.
Running transfers can finish with their old keys.

llmos removes the old CA after every server and agent has a new certificate and the --keep period
has passed. A user's certificate renews automatically when the user runs an llmos command during the
rotation. Users who run no llmos command before the old CA is removed must log in again with a new
token.

If the CA is compromised, use --now. With --now, users have 2.5 minutes to renew their certificates.
Agents that are offline during a rotation with --now must rejoin with a new token.`

// defaultOldCARetention is how long the old CA stays trusted after a rotation. A week lets users
// who are away for a few days renew their certificates.
const defaultOldCARetention = 7 * 24 * time.Hour

// keyKindNames maps key kinds to their names on the command line.
var keyKindNames = map[pb.KeyKind]string{pb.KeyKind_KEY_KIND_GOSSIP: "gossip", pb.KeyKind_KEY_KIND_AUTHORITY: "ca", pb.KeyKind_KEY_KIND_CONTENT: "content"}

func keysRotateCommand(a *clibase.App) *cobra.Command {
	req, keep := &pb.RotateKeyRequest{}, time.Duration(0)
	cmd := &cobra.Command{Use: "rotate (ca | gossip | content)", Short: "Rotate the CA, the gossip key or the content key without downtime", Long: keysRotateLong, Args: clibase.RequireArgCount(1, 1, "the key to rotate: ca, gossip or content"),
		Example: "  llmos keys rotate ca --dry-run\n  llmos keys rotate ca\n  llmos keys rotate gossip\n  llmos keys rotate content"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&req.DryRun, "dry-run", false, "print the rotation steps and any unreachable servers or agents, without rotating the key")
	cmd.Flags().BoolVar(&req.Now, "now", false, "emergency rotation: do not wait for offline servers or agents, and remove the old CA within minutes")
	cmd.Flags().DurationVar(&keep, "keep", defaultOldCARetention, "trust the old CA for at least `DURATION`; users who run no llmos command in that period need a new token")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		for kind, word := range keyKindNames {
			if word == args[0] {
				req.Kind = kind
			}
		}
		if req.Kind == pb.KeyKind_KEY_KIND_UNSPECIFIED {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown cluster key %q", args[0]).Hint("use ca, gossip or content")
		}
		if cmd.Flags().Changed("keep") || req.Kind == pb.KeyKind_KEY_KIND_AUTHORITY && !req.Now {
			req.KeepMs = keep.Milliseconds()
		}
		err := a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			keys, err := pb.NewKeyServiceClient(s).RotateKey(ctx, req)
			switch {
			case err != nil:
				return err
			case req.Kind == pb.KeyKind_KEY_KIND_CONTENT:
				a.Printf("%s", formatContentKeyRotation(keys, req.DryRun))
			case req.DryRun:
				a.Printf("%s", formatRotationPlan(req.Kind, keys.Missing))
			default:
				a.Printf("%s\nto see the progress, run: llmos keys\n", formatRotationStatus(keys.Rotation, time.Now()))
			}
			return nil
		})
		if err != nil || req.DryRun || req.Kind != pb.KeyKind_KEY_KIND_AUTHORITY {
			return err
		}
		if !renewCertAfterCARotation(a, cmd, &c) {
			a.Eprintf("your certificate is not signed by the new CA yet; to renew the certificate once the rotation reaches step 2, run: llmos keys\n")
		}
		return nil
	}
	return cmd
}

// Polling for the first step of a CA rotation stops after 10 seconds, because an unreachable server
// can block that step indefinitely.
const rotationPollInterval, maxRotationPolls = 250 * time.Millisecond, 40

// renewCertAfterCARotation obtains a certificate from the new CA for the user who started the
// rotation, who might not run another command before the old CA is removed. It reports whether it
// succeeded.
//
// Servers present the new CA from the second rotation step on, and a session that sees a new CA
// renews the certificate when it closes. The function therefore polls until the second step. A
// renewal can fail, so polling continues until the saved credentials have the new CA.
func renewCertAfterCARotation(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags) bool {
	shown := false
	for range maxRotationPolls {
		renewed := false
		err := a.WithSession(cmd, c, func(ctx context.Context, s *clibase.Session) error {
			keys, err := pb.NewKeyServiceClient(s).ListKeys(ctx, &pb.ListKeysRequest{})
			renewed = shown && !s.Creds.HasOutdatedCAs()
			shown = shown || err == nil && keys.GetRotation().GetStep() != pb.RotationStep_ROTATION_STEP_ADD
			return err
		})
		if err != nil || renewed {
			return err == nil
		}
		select {
		case <-time.After(rotationPollInterval):
		case <-cmd.Context().Done():
			return false
		}
	}
	return false
}

// rotationStepDescriptions describes the rotation steps of each key kind, in order.
var rotationStepDescriptions = map[pb.KeyKind][]string{
	pb.KeyKind_KEY_KIND_AUTHORITY: {"servers trust the new CA in addition to the old CA", "servers, agents and users get certificates from the new CA", "the old CA is removed"},
	pb.KeyKind_KEY_KIND_GOSSIP:    {"servers and agents accept the new key in addition to the old key", "servers and agents switch to the new key", "the old key is removed"},
}

func formatClusterKeys(k *pb.Keys, now time.Time) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-7s  %-6s  %s\n", "KEY", "AGE", "FINGERPRINT")
	for _, key := range k.Keys {
		fmt.Fprintf(&b, "%-7s  %-6s  %s\n", keyKindNames[key.Kind], formatCoarseAge(key.CreatedMs, now), key.Fingerprint)
	}
	if k.Rotation != nil {
		fmt.Fprintf(&b, "%s\n", formatRotationStatus(k.Rotation, now))
	}
	return b.String() + formatMissingMembers("waiting for", k.Missing)
}

func formatRotationStatus(r *pb.Rotation, now time.Time) string {
	steps := rotationStepDescriptions[r.Kind]
	step := min(max(int(r.Step), 1), len(steps))
	return fmt.Sprintf("rotating the %s key, step %d of %d (started %s ago): %s", keyKindNames[r.Kind], step, len(steps), formatCoarseAge(r.StepMs, now), steps[step-1])
}

func formatContentKeyRotation(k *pb.Keys, dryRun bool) string {
	var epoch uint64
	for _, key := range k.Keys {
		if key.Kind == pb.KeyKind_KEY_KIND_CONTENT {
			epoch = key.Epoch
		}
	}
	if dryRun {
		return fmt.Sprintf("the content key would be rotated to epoch %d\ndry run: no changes were applied\n", epoch+1)
	}
	return fmt.Sprintf("rotated the content key to epoch %d; new transfers use new keys\n", epoch)
}

func formatRotationPlan(kind pb.KeyKind, missing []*pb.MissingMember) string {
	var b strings.Builder
	fmt.Fprintf(&b, "the %s key would be rotated in these steps, one after another:\n", keyKindNames[kind])
	for i, step := range rotationStepDescriptions[kind] {
		fmt.Fprintf(&b, "%d. %s\n", i+1, step)
	}
	if len(missing) == 0 {
		return b.String() + "no server or agent would delay the rotation\ndry run: no changes were applied\n"
	}
	return b.String() + formatMissingMembers("would wait for", missing) + "dry run: no changes were applied\n"
}

func formatMissingMembers(words string, missing []*pb.MissingMember) string {
	var lines []string
	for _, m := range missing {
		lines = append(lines, fmt.Sprintf("%s %s: %s\n", words, m.Member, m.Why))
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// formatCoarseAge formats the time since ms in a single unit.
func formatCoarseAge(ms int64, now time.Time) string {
	d := max(now.Sub(time.UnixMilli(ms)), 0)
	switch {
	case d >= 48*time.Hour:
		return fmt.Sprintf("%dd", d/(24*time.Hour))
	case d >= time.Hour:
		return fmt.Sprintf("%dh", d/time.Hour)
	case d >= time.Minute:
		return fmt.Sprintf("%dm", d/time.Minute)
	}
	return fmt.Sprintf("%ds", d/time.Second)
}
