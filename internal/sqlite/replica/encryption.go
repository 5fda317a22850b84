package replica

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// A replica is encrypted from its first epoch on, or never. No host can therefore add plain data to an encrypted one.

// ErrKey means that the keys of this host do not fit the replica.
var ErrKey = errors.New("cannot use the replica")

// Keys encrypt a replica. The zero Keys leave it plain.
type Keys struct {
	Identities []byte   // as in the file that age-keygen writes
	Recipients []string // default: the public keys of Identities
}

// keyring is parsed Keys.
type keyring struct {
	recipients []age.Recipient
	identities []age.Identity
	check      []byte // an empty message to the recipients
}

// parse returns nil for the zero Keys.
func (k Keys) parse() (_ *keyring, err error) {
	switch {
	case k.Identities == nil && len(k.Recipients) == 0:
		return nil, nil
	case k.Identities == nil:
		return nil, errors.New("--age-recipient needs --age-identity-file, because each host reads what it uploads")
	}
	var ring keyring
	if ring.identities, err = age.ParseIdentities(bytes.NewReader(k.Identities)); err != nil {
		return nil, errors.New("the age identity is invalid") // the error may quote a private key
	}
	if len(k.Recipients) == 0 {
		ring.recipients = bucket.OfFirstKind(publicKeys(ring.identities)) // during a change of keys, only the earlier one is on every host
	} else if ring.recipients, err = bucket.ParseRecipients(k.Recipients); err != nil {
		return nil, fmt.Errorf("invalid --age-recipient: %w", err)
	}
	check, err := age.EncryptReader(strings.NewReader(""), ring.recipients...)
	if err == nil {
		ring.check, err = io.ReadAll(check)
	}
	if err != nil {
		return nil, fmt.Errorf("encrypt for the age recipients: %w", err)
	}
	if !ring.opens(ring.check) {
		return nil, errors.New("no --age-recipient belongs to a key in the age identity file: add its public key")
	}
	return &ring, nil
}

func publicKeys(identities []age.Identity) (recipients []age.Recipient) {
	for _, identity := range identities {
		switch identity := identity.(type) {
		case *age.X25519Identity:
			recipients = append(recipients, identity.Recipient())
		case *age.HybridIdentity:
			recipients = append(recipients, identity.Recipient())
		}
	}
	return recipients
}

func (k *keyring) opens(message []byte) bool {
	_, err := age.Decrypt(bytes.NewReader(message), k.identities...)
	return err == nil
}

// Encrypted reports whether this process has keys.
func (r *Replica) Encrypted() bool { return r.root.keys != nil }

// checkKeys fails unless this process reads and writes the replica as the owner of e does.
func (r *Replica) checkKeys(e *Epoch) error {
	switch {
	case e == nil:
	case e.KeyCheck == nil && r.Encrypted():
		return fmt.Errorf("%w: %s is not encrypted, and cannot become so; leave out the age flags, or replicate to a new URL with --force", ErrKey, r.URL())
	case e.KeyCheck == nil:
	case !r.Encrypted():
		return fmt.Errorf("%w: %s is encrypted; give the private key with --age-identity-file", ErrKey, r.URL())
	case !r.root.keys.opens(e.KeyCheck):
		return fmt.Errorf("%w: %s is encrypted, and no key in the age identity file opens epoch %d; add the key with which that epoch began", ErrKey, r.URL(), e.Number)
	}
	return nil
}

// staysPlain reports whether an object of an encrypted replica is one that says so, or the hint. Every other one is encrypted.
func staysPlain(key string) bool {
	return strings.HasPrefix(key, epochsDir) || strings.HasPrefix(key, outcomesDir) || key == latestKey
}
