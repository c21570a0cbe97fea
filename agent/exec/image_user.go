package exec

import (
	"os"
	"path/filepath"
	"syscall"
)

// The agent needs the IDs of an image's user for every file that it stages. The owner of one file records them.

func imageUserFile(dir string) string { return filepath.Join(ImageLayersDir(dir), "user") }

// RecordImageUser records the user of the task in dir. user is that of the job or the agent, or "".
func RecordImageUser(dir, root string, config ImageConfig, user string) error {
	spec := Spec{User: user}
	if _, err := spec.chooseImageUser(root, config.User); err != nil || spec.Account == nil {
		return nil // UseImage reports an unknown user
	}
	if err := os.WriteFile(imageUserFile(dir), nil, 0o600); err != nil {
		return err
	}
	return os.Lchown(imageUserFile(dir), int(spec.Account.UID), int(spec.Account.GID))
}

// ImageUser returns the IDs that RecordImageUser has recorded. found is false for root.
func ImageUser(dir string) (uid, gid int, found bool) {
	var st syscall.Stat_t
	err := syscall.Lstat(imageUserFile(dir), &st)
	return int(st.Uid), int(st.Gid), err == nil && st.Uid != 0
}
