package server

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/server/consensus"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/datadir"
)

// Files that only a server's data directory has. The Raft state is created at the first start, and
// firstStartFile exists until then. A directory with neither has lost its Raft log and vote.
const (
	taskSecretFile = "task.secret" // 32 bytes in hex
	firstStartFile = "first.start" // how to initialize Raft: consensus.StartBootstrap or consensus.StartJoin
)

// serverDir is a server's data directory, locked and loaded.
type serverDir struct {
	*datadir.Dir
	id            transport.Identity
	creds         *transport.Credentials
	keys          *keyring.Manager
	taskSecret    []byte
	generation    compat.Generation
	roster        *serverRoster
	binaryVersion string     // version of this binary
	upgradeMu     sync.Mutex // guards upgrade
	upgrade       upgradeRecord
}

// loadSecrets loads the credentials, task secret, keys and generation from an initialized
// directory.
func (d *serverDir) loadSecrets() (err error) {
	d.creds, err = d.LoadCredentials(d.id)
	if next := d.PendingIdentity(d.id); err != nil && next != nil { // resetAsNewServer was interrupted after saving the new certificate
		d.creds, err = d.LoadCredentials(*next)
	}
	if err != nil {
		return err
	}
	if d.taskSecret, err = d.ReadSecret(taskSecretFile); err != nil {
		return err
	}
	if d.keys, err = keyring.Load(d.Dir, d.creds, d.taskSecret); err != nil {
		return err
	}
	return d.loadGeneration()
}

// initialize writes the files of a new data directory. first is the content of firstStartFile, or
// "" if the Raft state already exists.
func (d *serverDir) initialize(first string) error {
	if err := d.SaveCredentials(d.creds); err != nil {
		return err
	}
	if err := d.keys.Save(d.Dir); err != nil {
		return err
	}
	if err := d.WriteSecret(taskSecretFile, d.taskSecret); err != nil {
		return err
	}
	if err := d.WriteJSON(compat.GenerationFile, d.generation); err != nil {
		return err
	}
	if err := d.writeFirstStartMode(first); err != nil {
		return err
	}
	return d.CommitIdentity(d.id)
}

func (d *serverDir) writeFirstStartMode(first string) error {
	if first == "" { // the Raft state already exists
		return nil
	}
	return d.WriteFile(firstStartFile, []byte(first+"\n"))
}

// readFirstStartMode returns consensus.StartBootstrap or consensus.StartJoin if Raft is not
// initialized yet, and "" otherwise.
func (d *serverDir) readFirstStartMode() (string, error) {
	if _, err := os.Stat(d.Path(firstStartFile)); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	text, err := d.ReadRequiredFile(firstStartFile)
	if err != nil {
		return "", err
	}
	first := strings.TrimSpace(string(text))
	if first != consensus.StartBootstrap && first != consensus.StartJoin {
		return "", datadir.CorruptError(d.Path(), firstStartFile, fmt.Errorf("unexpected file content %.20q", first))
	}
	return first, nil
}

// clearFirstStartMode records that the Raft state has been created and is durable.
func (d *serverDir) clearFirstStartMode() error {
	err := os.Remove(d.Path(firstStartFile))
	if err == nil {
		err = atomicfile.SyncDir(d.Path())
	}
	if err != nil {
		return datadir.UnusableError(d.Path(), err)
	}
	return nil
}

// serverIdentity returns the identity of the given server in the given cluster.
func serverIdentity(cluster, server string) transport.Identity {
	return transport.Identity{ClusterID: cluster, Role: pb.MemberRole_MEMBER_ROLE_SERVER, MemberID: server}
}
