//go:build linux

package daemon

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cmdutil"
	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/server/backup"
	"llmos/server/raftrecovery"
	"llmos/transport/objstore"
)

const restoreLong = `Restore a cluster from a backup file into an empty data directory. The restored cluster has a single
server. llmos rejects the restore if a server of the original cluster is still reachable, unless you
set --cluster-name.

After the restore:
  1. Start the server with "llmos server", using the same --data-dir and --listen values.
  2. Wait for the agents to reconnect automatically. The agents' tasks keep running.
  3. Run "llmos resume" to resume scheduling.
  4. Add more servers with new join tokens.`

// serverRestoreCommand returns the `llmos server restore` command.
func (c *Commands) serverRestoreCommand() *cobra.Command {
	var cfg server.RestoreConfig
	var dataDir, clientDir string
	cmd := &cobra.Command{Use: "restore FILE", Short: "Restore a cluster from a backup file", Long: restoreLong, Args: cmdutil.RequireArgCount(1, 1, "one backup file or store"),
		Example: "  llmos server restore /mnt/safe/llmos.backup --listen 10.0.0.9:7300\n  llmos server restore s3://runs/llmos --listen 10.0.0.9:7300"}
	f := cmd.Flags()
	f.StringVar(&dataDir, "data-dir", "", "store the restored server's state in `DIR`, which must be empty or new (default: the same directory as for \"llmos server\")")
	f.StringVar(&clientDir, "client-dir", "", "update the credentials in `DIR` with the restored server's address (default: ~/.config/llmos)")
	f.StringVar(&cfg.Listen, "listen", server.DefaultListen, "the `HOST:PORT` on which the restored server will listen")
	f.StringVar(&cfg.Advertise, "advertise", "", "the `HOST[:PORT]` that other hosts will use to reach the restored server")
	f.StringVar(&cfg.KeyPath, "key", "", "read the recovery key from `PATH`: a key file, or the data directory of any server of the cluster (default: use $LLMOS_RECOVERY_KEY, or prompt)")
	f.StringVar(&cfg.ConfirmClusterName, "cluster-name", "", "restore even if servers of the original cluster are reachable; `NAME` must match the cluster's name as confirmation")
	f.BoolVar(&cfg.AsNew, "as-new", false, "restore into a separate test cluster that has new keys and no nodes; users must log in again")
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if cfg.File = args[0]; !cfg.AsNew {
			cfg.Key = c.promptRecoveryKey(cfg.KeyPath)
		} else if err := cmdutil.RejectFlags(f, "with --as-new, which creates a separate cluster with new keys", "omit one of the flags", "key", "cluster-name"); err != nil {
			return err
		}
		if cfg.DataDir, err = c.serverDataDir(dataDir); err != nil {
			return err
		}
		if cfg.ClientDir, err = credentials.ResolveClientDir(c.Getenv, clientDir); err != nil {
			return err
		}
		if cfg.AsNew && !cmd.Flags().Changed("client-dir") {
			cfg.ClientDir = filepath.Join(cfg.DataDir, "client") // the default directory holds the real cluster's credentials
		}
		if info, err := os.Stat(cfg.File); objstore.IsExternalAddress(cfg.File) || err == nil && info.IsDir() {
			if cfg.File, err = c.downloadNewestBackup(cmd.Context(), cfg.File); err != nil {
				return err
			}
			defer os.Remove(cfg.File)
		}
		cfg.ReportDamage = func(err error) { c.Eprintf("llmos: warning: some finished jobs were not restored: %v\n", err) }
		about, err := server.RestoreBackup(cmd.Context(), cfg)
		if running := fault.From(err); err != nil && running.Fault.Kind == pb.ErrorKind_ERROR_KIND_CONFLICT && cfg.ConfirmClusterName == "" && about.Name != "" && c.ErrTTY {
			c.Eprintf("%s\nto restore anyway, enter the cluster's name: ", running.Fault.Message)
			if cfg.ConfirmClusterName = c.readLine(); cfg.ConfirmClusterName == "" {
				return err
			}
			about, err = server.RestoreBackup(cmd.Context(), cfg)
		}
		if err != nil {
			return err
		}
		if cfg.AsNew {
			c.Printf("restored a separate copy of cluster %s to %s; start the server, and connect with the copy's own credentials:\n  llmos server --data-dir %s --listen %s\n  llmos status --client-dir %s\n", about.Name, cfg.DataDir, cfg.DataDir, cfg.Listen, cfg.ClientDir)
			return nil
		}
		c.Printf("restored cluster %s to %s; start the server:\n  llmos server --data-dir %s --listen %s\nthen check which jobs are still running:\n  llmos resume --look\n", about.Name, cfg.DataDir, cfg.DataDir, cfg.Listen)
		return nil
	}
	return cmd
}

const recoverLong = `Recover a cluster that has permanently lost quorum. The command turns one surviving server into a
single-server cluster.

To recover the cluster:
  1. Stop all surviving servers.
  2. Run "llmos server recover --look" on each surviving server to print its Raft log position.
  3. Run "llmos server recover" on the server that has the highest position.
     Pass the positions of the other surviving servers with --seen.
  4. Start the recovered server.
  5. Add more servers with new join tokens and empty data directories.

Agents reconnect automatically, and their tasks keep running. The recovered server keeps its old
Raft log as a backup. If you have no credentials on this host, the command writes administrator
credentials to ~/.config/llmos, or to $LLMOS_CLIENT_DIR.`

// serverRecoverCommand returns the `llmos server recover` command.
func (c *Commands) serverRecoverCommand() *cobra.Command {
	var dataDir string
	var dryRun bool
	var seen []string
	cmd := &cobra.Command{Use: "recover", Short: "Recover the cluster after a permanent loss of quorum", Long: recoverLong, Args: cmdutil.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos server recover --look\n  llmos server recover --seen 7/1234"}
	f := cmd.Flags()
	f.StringVar(&dataDir, "data-dir", "", "read the surviving server's state from `DIR` (default: the same directory as for \"llmos server\")")
	f.BoolVar(&dryRun, "look", false, "print this server's Raft log position without changing anything")
	f.StringSliceVar(&seen, "seen", nil, "the Raft log `POSITION` of another surviving server, as \"llmos server recover --look\" prints it, such as 7/1234 (repeatable)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if dryRun && len(seen) > 0 {
			return cmdutil.InvalidInputf("--seen cannot be used with --look, which prints only this server's position").Hint("omit one of the flags")
		}
		var others []raftrecovery.LastLogPosition
		for _, text := range seen {
			o, err := raftrecovery.ParseLastLogPosition(text)
			if err != nil {
				return err
			}
			others = append(others, o)
		}
		dir, err := c.serverDataDir(dataDir)
		if err != nil {
			return err
		}
		s, err := server.OpenOffline(dir)
		if err != nil {
			return err
		}
		defer s.Close()
		if dryRun {
			c.Printf("%s\nserver %s: term %d, index %d, one of %d servers\n", s.Last, s.ID, s.Last.Term, s.Last.Index, len(s.Servers))
			return nil
		}
		g, err := s.Recover(cmd.Context(), others)
		if err != nil {
			return err
		}
		c.Printf("server %s is now the cluster's only server (generation %s); start the server with its usual command\n", s.ID, strings.Fields(g.String())[0])
		clientDir, err := credentials.ResolveClientDir(c.Getenv, "")
		if err == nil {
			err = s.WriteAdminCredentials(clientDir)
		}
		if err != nil { // the recovery itself has succeeded
			c.Eprintf("llmos: warning: no administrator credentials were written: %s; to create an administrator, see: llmos user add --help\n", fault.From(err).Fault.Message)
			return nil
		}
		c.Printf("your credentials for the cluster are in %s\n", clientDir)
		return nil
	}
	return cmd
}

// serverDataDir returns the directory that --data-dir names, or the default data directory of a server.
func (c *Commands) serverDataDir(flag string) (string, error) {
	return (&processFlags{dataDir: flag}).resolveDataDir(c, "server")
}

// promptRecoveryKey returns the recovery key from LLMOS_RECOVERY_KEY. If neither that variable nor
// path is set, it prompts on the terminal.
func (c *Commands) promptRecoveryKey(path string) string {
	if path != "" { // --key overrides the environment variable
		return ""
	}
	if key := c.Getenv("LLMOS_RECOVERY_KEY"); key != "" || !c.ErrTTY {
		return key
	}
	c.Eprintf("enter the backup's recovery key (from llmos backup key): ")
	return c.readLine()
}

func (c *Commands) readLine() string {
	var text []byte
	for b := make([]byte, 1); len(text) < 1024; { // read byte by byte, to leave later lines unread
		if n, err := c.In.Read(b); n == 0 || err != nil || b[0] == '\n' {
			break
		}
		text = append(text, b[0])
	}
	return strings.TrimSpace(string(text))
}

// downloadNewestBackup copies the newest automatic backup in a store to a temporary file, and returns the
// file's path.
func (c *Commands) downloadNewestBackup(ctx context.Context, location string) (path string, err error) {
	if !objstore.IsExternalAddress(location) {
		if location, err = c.AbsPath(location); err != nil {
			return "", err
		}
	}
	file, err := os.CreateTemp("", "llmos-backup-")
	if err != nil {
		return "", err
	}
	name, err := backup.DownloadNewest(ctx, location, file)
	if err = errors.Join(err, file.Close()); err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	c.Eprintf("restoring %s\n", name)
	return file.Name(), nil
}
