package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/proto/util/atomicfile"
	"llmos/server/archive"
	"llmos/test/harness/rig"
)

// This file injects power cuts and bit flips.

// cutPower kills the hosts of the given processes, and discards everything that the hosts had not
// synced. The hosts come back with a new boot ID.
func (in *injector) cutPower(hosts ...*rig.Process) (func() error, error) {
	for _, p := range hosts {
		p.KillHost()
	}
	for _, p := range hosts {
		if err := errors.Join(rig.DiscardUnsyncedWrites(p.DataDir), writeBootID(p.DataDir)); err != nil {
			in.addViolation("could not cut the power of %s: %v", p.Name, err)
		}
	}
	return func() (err error) {
		for _, p := range hosts {
			err = errors.Join(err, p.Start())
		}
		return err
	}, nil
}

// flipBitInArchive kills a server and flips one bit of its archive. The server must start again.
// Raft's files are not a target, because a server with a damaged log stops and must be replaced.
func (in *injector) flipBitInArchive(p *rig.Process) (func() error, error) {
	p.Kill()
	if err := in.flipBit(filepath.Join(p.DataDir, "raft", archive.DBFile)); err != nil {
		return nil, errors.Join(err, p.Start())
	}
	return p.Start, nil
}

// flipBitInJournal kills an agent and flips one bit of its journal. The agent must refuse to start
// and must leave the journal unchanged. Healing the fault puts the intact journal back.
func (in *injector) flipBitInJournal(p *rig.Process) (func() error, error) {
	p.Kill()
	path := filepath.Join(p.DataDir, "journal", "log")
	intact, err := os.ReadFile(path)
	if err == nil {
		err = in.flipBit(path)
	}
	damaged, _ := os.ReadFile(path) // an error appears as a changed journal
	if err := errors.Join(err, p.Start()); err != nil {
		return nil, err
	}
	return func() error {
		code, exited := p.WaitExit(cloneTimeout)
		if now, _ := os.ReadFile(path); !exited || code == 0 || !bytes.Equal(now, damaged) {
			in.addViolation("%s did not reject a damaged journal (exited: %t, code %d), want a nonzero exit and an unchanged journal; log: %s", p.Name, exited, code, p.LogTail())
		}
		p.Kill()
		if err := atomicfile.Write(path, intact, 0o600); err != nil {
			return err
		}
		return p.Start()
	}, nil
}

// flipBitInContent flips one bit of a checkpoint or artifact on an agent's disk. It chooses only
// content that has an intact copy on another agent, so that the cluster must lose nothing.
func (in *injector) flipBitInContent(p *rig.Process) (func() error, error) {
	objects := filepath.Join(checkpointDir, "objects")
	entries, err := os.ReadDir(filepath.Join(p.DataDir, objects))
	if err != nil {
		return nil, err
	}
	for _, i := range in.rng.Perm(len(entries)) {
		digest := entries[i].Name()
		hasOtherCopy := slices.ContainsFunc(in.cluster.Agents, func(other *rig.Process) bool {
			_, err := os.Stat(filepath.Join(other.DataDir, objects, digest))
			return other != p && err == nil
		})
		files, _ := filepath.Glob(filepath.Join(p.DataDir, objects, digest, "*")) // the pattern is valid
		if hasOtherCopy && !in.damaged[digest] && len(files) > 0 {
			in.damaged[digest] = true
			return noopHeal, in.flipBit(files[in.rng.IntN(len(files))])
		}
	}
	return nil, fmt.Errorf("agent %s has no replicated content in which to flip a bit", p.Name)
}

// flipBit flips a random bit of a file and preserves the modification time, as a failing disk does.
func (in *injector) flipBit(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return errors.Join(err, fmt.Errorf("cannot flip a bit in %s: the file is empty or missing", path))
	}
	at, data := in.rng.Int64N(info.Size()), make([]byte, 1)
	if _, err := f.ReadAt(data, at); err != nil {
		return err
	}
	data[0] ^= 1 << in.rng.IntN(8)
	_, err = f.WriteAt(data, at)
	return errors.Join(err, os.Chtimes(path, time.Time{}, info.ModTime()), f.Sync())
}
