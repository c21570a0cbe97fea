package transport

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"llmos/proto/util/atomicfile"
)

// Save writes CertificateFile, KeyFile and CAFile to dir, creating dir if necessary. Each file is
// replaced atomically and synced. The certificate is written last, so a directory that has a
// certificate is complete.
//
// During a CA rotation, Save writes nextCertificateFile before replacing the files of the old CA.
// The directory therefore holds a matching certificate and CA at all times.
func (c *Credentials) Save(dir string) error {
	current := c.certs.Load()
	keyDER, err := x509.MarshalPKCS8PrivateKey(current.key)
	if err != nil {
		return fmt.Errorf("encode the private key: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot create the credentials directory: %w", err)
	}
	first, later := current.oldest(), current.pairs[1:]
	block := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	authority := block("CERTIFICATE", first.ca.Raw)
	old, err := os.ReadFile(filepath.Join(dir, CAFile))
	replaced := err == nil && !bytes.Equal(old, authority)
	if replaced {
		later = current.pairs
	}
	if err := atomicfile.Write(filepath.Join(dir, KeyFile), block("PRIVATE KEY", keyDER), 0o600); err != nil {
		return err
	}
	if len(later) > 0 {
		var text []byte
		for _, p := range later {
			text = append(append(text, block("CERTIFICATE", p.cert.Leaf.Raw)...), block("CERTIFICATE", p.ca.Raw)...)
		}
		if err := atomicfile.Write(filepath.Join(dir, nextCertificateFile), text, 0o644); err != nil {
			return err
		}
	}
	if err := atomicfile.Write(filepath.Join(dir, CAFile), authority, 0o644); err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, CertificateFile), block("CERTIFICATE", first.cert.Leaf.Raw), 0o644); err != nil {
		return err
	}
	if len(current.pairs) > 1 {
		return nil
	}
	if err := os.Remove(filepath.Join(dir, nextCertificateFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot remove the obsolete certificate file of a CA rotation: %w", err)
	}
	return nil
}

// LoadCredentials reads the credentials that Save wrote to dir. If a file is missing, the error
// wraps fs.ErrNotExist. Invalid content yields a fault with a hint.
func LoadCredentials(dir string) (*Credentials, error) {
	c, err := readCredentialsDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		// Retry once, because another process may have replaced some files between two reads.
		return readCredentialsDir(dir)
	}
	return c, err
}

func readCredentialsDir(dir string) (*Credentials, error) {
	certDER, err := readPEM(filepath.Join(dir, CertificateFile), "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	keyDER, err := readPEM(filepath.Join(dir, KeyFile), "PRIVATE KEY")
	if err != nil {
		return nil, err
	}
	caDER, err := readPEM(filepath.Join(dir, CAFile), "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, invalidCredentialsError(filepath.Join(dir, KeyFile), err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, invalidCredentialsError(filepath.Join(dir, KeyFile), fmt.Errorf("a private key of type %T cannot sign", key))
	}
	c, err := NewCredentials(certDER, signer, caDER)
	if later := readNextCertificates(filepath.Join(dir, nextCertificateFile)); len(later) > 0 {
		if err != nil { // Save was interrupted while replacing the files of the old CA.
			c, err = newCredentials(later, signer)
		} else {
			err = c.ReplaceCertificates(append(c.CertificatesDER(), later...))
		}
	}
	if err != nil {
		return nil, invalidCredentialsError(dir, err)
	}
	return c, nil
}

// readNextCertificates returns the concatenated DER certificates in a PEM file, or nil if the file
// is unreadable or too large.
func readNextCertificates(path string) (der []byte) {
	text, err := os.ReadFile(path)
	if err != nil || len(text) > maxCredentialFileBytes {
		return nil
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		der = append(der, block.Bytes...)
	}
	return der
}
