package notifier

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// Keys encrypts and decrypts stored values. keyring.Manager implements Keys.
type Keys interface {
	EncryptSecret(value, associatedData []byte) ([]byte, error)
	DecryptSecret(ciphertext, associatedData []byte) ([]byte, error)
}

// The associated data binds a ciphertext to its record. It starts with NUL, which the associated data
// of a queue's secret never does.

func targetAssociatedData(d *pb.Destination) []byte {
	return fmt.Appendf(nil, "\x00destination\x00%s\x00%s", d.User, d.Name)
}

func passwordAssociatedData(s *pb.SMTPServer) []byte {
	return fmt.Appendf(nil, "\x00smtp\x00%s\x00%s", s.Address, s.Username)
}

// EncryptTarget returns the value for d.Sealed.
func EncryptTarget(keys Keys, d *pb.Destination, target *pb.DestinationTarget) ([]byte, error) {
	encoded, err := proto.Marshal(target)
	if err != nil {
		return nil, err
	}
	return keys.EncryptSecret(encoded, targetAssociatedData(d))
}

func decryptTarget(keys Keys, d *pb.Destination) (*pb.DestinationTarget, error) {
	encoded, err := keys.DecryptSecret(d.Sealed, targetAssociatedData(d))
	if err != nil {
		return nil, err
	}
	target := &pb.DestinationTarget{}
	return target, proto.Unmarshal(encoded, target)
}

// EncryptPassword returns the value for s.SealedPassword.
func EncryptPassword(keys Keys, s *pb.SMTPServer, password string) ([]byte, error) {
	return keys.EncryptSecret([]byte(password), passwordAssociatedData(s))
}
