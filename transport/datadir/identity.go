package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

// identityRecord is the content of identity.json and joining.json.
type identityRecord struct {
	ClusterID string `json:"cluster_id"`
	MemberID  string `json:"member_id"`
	Role      string `json:"role"`

	// StateVersion is set once the directory holds state that the first release cannot read. The
	// first release checks only Role. If Role does not match, that release prints Role in an error
	// and exits before changing anything. Role then holds an upgrade notice, and MemberRole holds
	// the real role.
	StateVersion uint32 `json:"state_version,omitempty"`
	Program      string `json:"program,omitempty"` // llmos version that recorded StateVersion
	MemberRole   string `json:"member_role,omitempty"`
}

// upgradeNoticeRole is stored as the role so that the first release's error "data directory D
// belongs to ROLE" reads as an upgrade notice.
const upgradeNoticeRole = "a newer version of llmos, so upgrade this program; it is that of %s"

// effectiveRole returns the member's real role, whichever llmos version wrote the record.
func (r identityRecord) effectiveRole() string {
	if r.MemberRole != "" {
		return r.MemberRole
	}
	return r.Role
}

func newIdentityRecord(id transport.Identity) identityRecord {
	return identityRecord{ClusterID: id.ClusterID, MemberID: id.MemberID, Role: transport.RoleName(id.Role)}
}

// identity returns the recorded identity, or the zero value if the record is invalid.
func (r identityRecord) identity() transport.Identity {
	role, err := transport.ParseRole(r.effectiveRole())
	id := transport.Identity{ClusterID: r.ClusterID, Role: role, MemberID: r.MemberID}
	if err != nil || id.Validate() != nil {
		return transport.Identity{}
	}
	return id
}

// LoadIdentity returns the identity of the member that owns the directory, or nil if the directory
// is new. It returns an error if the directory belongs to a different role, or has data but no
// identity file.
func (d *Dir) LoadIdentity(role pb.MemberRole) (*transport.Identity, error) {
	var s identityRecord
	found, err := ReadJSON(d.Path(IdentityFile), &s)
	if err != nil {
		return nil, CorruptError(d.path, IdentityFile, err)
	}
	if !found {
		return nil, d.checkEmpty()
	}
	if want := transport.RoleName(role); s.effectiveRole() != want {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s belongs to %s %s of cluster %s, so it cannot be used for the role %s", d.path, s.effectiveRole(), s.MemberID, s.ClusterID, want).
			Hint("give each server and agent its own --data-dir")
	}
	id := s.identity()
	if id == (transport.Identity{}) {
		return nil, CorruptError(d.path, IdentityFile, fmt.Errorf("invalid identity: %s %q of cluster %q", s.effectiveRole(), s.MemberID, s.ClusterID))
	}
	return &id, nil
}

// checkEmpty returns an error if the directory has subdirectories that only an initialized member
// creates.
func (d *Dir) checkEmpty() error {
	for _, name := range []string{"raft", "journal", "tasks"} {
		if _, err := os.Stat(d.Path(name)); err == nil {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "data directory %s contains the directory %s, but %s is missing", d.path, name, IdentityFile).
				Hint("restore %s from a backup, or choose an empty --data-dir", IdentityFile)
		}
	}
	return nil
}

// BeginJoin stores and returns the identity with which the member will join. If an earlier join
// with the same cluster and role was interrupted, BeginJoin returns that join's identity instead of
// fresh.
func (d *Dir) BeginJoin(fresh transport.Identity) (transport.Identity, error) {
	var s identityRecord
	if _, err := ReadJSON(d.Path(joiningFile), &s); err == nil {
		if saved := s.identity(); saved.ClusterID == fresh.ClusterID && saved.Role == fresh.Role {
			return saved, nil
		}
	}
	return fresh, d.WriteJSON(joiningFile, newIdentityRecord(fresh))
}

// PendingIdentity returns the identity that an interrupted rejoin was about to substitute for
// current, or nil if there is none.
func (d *Dir) PendingIdentity(current transport.Identity) *transport.Identity {
	var s identityRecord
	if found, err := ReadJSON(d.Path(joiningFile), &s); !found || err != nil {
		return nil
	}
	if next := s.identity(); next.ClusterID == current.ClusterID && next.Role == current.Role && next != current {
		return &next
	}
	return nil
}

// CommitIdentity writes the identity file and ends the pending join. Call it after writing all
// other required files.
func (d *Dir) CommitIdentity(id transport.Identity) error {
	if err := d.WriteJSON(IdentityFile, newIdentityRecord(id)); err != nil {
		return err
	}
	if err := os.Remove(d.Path(joiningFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return UnusableError(d.path, err)
	}
	return nil
}

// ReadStateVersion returns the state version and llmos version last recorded by SaveStateVersion.
// The state version is 0 if none was recorded. The directory need not be open.
func ReadStateVersion(dir string) (version uint32, program string, err error) {
	var s identityRecord
	if _, err := ReadJSON(filepath.Join(dir, IdentityFile), &s); errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return 0, "", UnusableError(dir, err)
	} else if err != nil {
		return 0, "", CorruptError(dir, IdentityFile, err)
	}
	return s.StateVersion, s.Program, nil
}

// SaveStateVersion records in the identity file that the directory holds a state version newer than
// the first release supports. An llmos version that is too old then exits with an error before
// reading or changing other files.
func (d *Dir) SaveStateVersion(id transport.Identity, version uint32, program string) error {
	s := newIdentityRecord(id)
	s.StateVersion, s.Program, s.MemberRole, s.Role = version, program, s.Role, fmt.Sprintf(upgradeNoticeRole, s.Role)
	return d.WriteJSON(IdentityFile, s)
}

// LoadCredentials reads the member's credentials and checks that the certificate has the identity
// want.
func (d *Dir) LoadCredentials(want transport.Identity) (*transport.Credentials, error) {
	c, err := transport.LoadCredentials(d.Path(TLSDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, CorruptError(d.path, TLSDir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read the certificate of data directory %s: %w", d.path, err)
	}
	if got := c.Identity(); got != want {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s belongs to %s, but its certificate is for %s", d.path, want, got).
			Hint("restore %s and %s from the same server or agent", IdentityFile, TLSDir)
	}
	return c, nil
}

// SaveCredentials writes new or renewed credentials to TLSDir.
func (d *Dir) SaveCredentials(c *transport.Credentials) error {
	if err := c.Save(d.Path(TLSDir)); err != nil {
		return UnusableError(d.path, err)
	}
	return nil
}

// ReadClusterID returns the ID of the cluster that the data directory at path belongs to, or "" if
// the directory belongs to no cluster. It does not lock the directory.
func ReadClusterID(path string) (string, error) {
	var r identityRecord
	if _, err := ReadJSON(filepath.Join(path, IdentityFile), &r); err != nil {
		return "", CorruptError(path, IdentityFile, err)
	}
	return r.ClusterID, nil
}
