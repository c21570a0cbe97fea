package clustercmd

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/server/backup"
)

const backupTimeout = 10 * time.Minute

const backupLong = `Save a backup of the cluster state to a file, and verify the file by reading it back.

The backup contains jobs, queues, nodes and all other state that the servers replicate. The backup
also contains the cluster's private keys, encrypted with the recovery key (see "llmos backup key").
Checkpoints, artifacts and logs are stored on the nodes and are not included.

To restore a backup, run "llmos server restore". Each server also writes an automatic backup every 6
hours to the "backups" subdirectory of its data directory.`

// BackupCommand returns the `llmos backup` command.
func BackupCommand(a *clibase.App) *cobra.Command {
	var stale, force bool
	cmd := &cobra.Command{Use: "backup FILE", Short: "Back up the cluster state to a file", Long: backupLong, Args: clibase.RequireArgCount(1, 1, "the path of the backup file to write"),
		Example: "  llmos backup /mnt/safe/llmos.backup\n  llmos backup key"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	c.SetDefaultTimeout(cmd, backupTimeout)
	cmd.Flags().BoolVar(&stale, "stale", false, "back up the contacted server's local state, which works without a leader but may be out of date")
	cmd.Flags().BoolVar(&force, "force", false, "overwrite the backup file if it exists")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		saved, err := backup.SaveAndVerify(args[0], force, func(w io.Writer) error { return a.WithSession(cmd, &c, downloadBackup(w, stale)) })
		if err != nil {
			return err
		}
		a.Printf("wrote %s: backup of cluster %s as of %s, Raft index %d\n", args[0], saved.Metadata.Name, time.UnixMilli(saved.Metadata.TimeMS).Format(time.DateTime), saved.Metadata.Index)
		return nil
	}
	cmd.AddCommand(backupKeyCommand(a))
	return cmd
}

// downloadBackup returns a WithSession callback that streams a backup from a server to w.
func downloadBackup(w io.Writer, stale bool) func(context.Context, *clibase.Session) error {
	return func(ctx context.Context, s *clibase.Session) error {
		stream, err := pb.NewRecoveryServiceClient(s).Backup(ctx, &pb.BackupRequest{Stale: stale})
		for err == nil {
			var chunk *pb.BackupChunk
			if chunk, err = stream.Recv(); err == nil {
				_, err = w.Write(chunk.GetData())
			}
		}
		if err == io.EOF { // gRPC returns an unwrapped io.EOF at the end of a stream
			return nil
		}
		return err
	}
}

// backupKeyCommand returns the `llmos backup key` command.
func backupKeyCommand(a *clibase.App) *cobra.Command {
	var renew bool
	cmd := &cobra.Command{Use: "key", Short: "Print the recovery key that is needed to restore backups", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Print the recovery key, which encrypts the cluster's private keys inside backups.

Store the recovery key separately from your backups. Anyone who has both the recovery key and a
backup controls the cluster's certificate authority (CA). If you lose the recovery key,
"llmos server restore --key" also accepts the data directory of any server.

After --new, the previous recovery key decrypts only the backups that were taken before the change.`,
		Example: "  llmos backup key\n  llmos backup key --new"}
	var c clibase.ConnectionFlags
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&renew, "new", false, "generate a new recovery key for future backups")
	cmd.RunE = func(*cobra.Command, []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			key, err := pb.NewRecoveryServiceClient(s).GetRecoveryKey(ctx, &pb.GetRecoveryKeyRequest{Renew: renew})
			if err == nil {
				a.Printf("%s\n", key.GetKey())
			}
			return err
		})
	}
	return cmd
}
