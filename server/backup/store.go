package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

// This file copies automatic backups to a bucket or a directory outside the cluster. Each backup is one
// object, @backups/CLUSTER/SERVER/FILE, with the content of the backup file.

const (
	storeBackupsDir = "@backups/"
	uploadTimeout   = time.Hour
)

// Store is where a server copies its automatic backups.
type Store struct {
	Location            string // see objstore.OpenExisting
	ClusterID, ServerID string
}

// upload copies the files that the store lacks, newest first. It then deletes this server's oldest periodic
// backups from the store.
func (s Store) upload(ctx context.Context, files []string) error {
	ctx, cancel := context.WithTimeout(ctx, uploadTimeout)
	defer cancel()
	objects, err := objstore.OpenExisting(s.Location)
	if err != nil {
		return err
	}
	dir := storeBackupsDir + s.ClusterID + "/" + s.ServerID + "/"
	stored, err := listBackupObjects(ctx, objects, dir)
	if err != nil {
		return err
	}
	for _, file := range slices.Backward(files) {
		if name := dir + filepath.Base(file); !slices.Contains(stored, name) {
			if err := uploadFile(ctx, objects, name, file); err != nil {
				return err
			}
			stored = append(stored, name)
		}
	}
	periodic := slices.DeleteFunc(stored, func(name string) bool { return !strings.HasPrefix(path.Base(name), periodicPrefix) })
	slices.Sort(periodic)
	for _, old := range periodic[:max(len(periodic)-maxPeriodicBackups, 0)] {
		err = errors.Join(err, objects.Delete(ctx, old))
	}
	return err
}

func uploadFile(ctx context.Context, objects objstore.Store, name, file string) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	return objects.Put(ctx, name, f, info.Size())
}

// listBackupObjects returns the sorted names of the backups below prefix.
func listBackupObjects(ctx context.Context, objects objstore.Store, prefix string) (names []string, err error) {
	for o, err := range objects.List(ctx, prefix) {
		if err != nil {
			return nil, err
		}
		if strings.HasSuffix(o.Name, fileSuffix) {
			names = append(names, o.Name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// DownloadNewest writes the newest periodic backup in the store at location to w, and returns the name of
// its object. The store must have the backups of only one cluster.
func DownloadNewest(ctx context.Context, location string, w io.Writer) (name string, err error) {
	objects, err := objstore.OpenExisting(location)
	if err != nil {
		return "", err
	}
	names, err := listBackupObjects(ctx, objects, storeBackupsDir)
	if err != nil {
		return "", err
	}
	var clusters []string
	for _, other := range names {
		if file := path.Base(other); strings.HasPrefix(file, periodicPrefix) && (name == "" || file > path.Base(name)) {
			name = other
		}
		clusters = append(clusters, strings.Split(other, "/")[1])
	}
	if clusters = slices.Compact(clusters); len(clusters) > 1 {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the store has backups of several clusters: %s", strings.Join(clusters, ", ")).
			Hint("download a file from the directory %sCLUSTER of the store, and restore that file", storeBackupsDir)
	}
	if name == "" {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "%s has no automatic backups", location).Hint("name a backup file, or the value of the servers' --backup-store")
	}
	r, err := objects.Get(ctx, name, 0, -1)
	if err != nil {
		return "", err
	}
	defer r.Close()
	if _, err := io.Copy(w, r); err != nil {
		return "", fmt.Errorf("cannot download %s: %w", name, err)
	}
	return name, nil
}
