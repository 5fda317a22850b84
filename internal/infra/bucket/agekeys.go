package bucket

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// PrivateAgeKey finds a private key in a text that an error might quote.
var PrivateAgeKey = regexp.MustCompile(`(?i)AGE-SECRET-KEY-(PQ-)?1\w{8,}`)

// ReadAgeIdentity reads and checks a file of private keys.
func ReadAgeIdentity(path string) ([]byte, error) {
	if PrivateAgeKey.MatchString(path) {
		return nil, errors.New("the age identity file was given as a private key: save the key in a file, and give that file's path")
	}
	keys, err := fileops.ReadLimited(path, fileops.SmallFileLimit)
	if err != nil {
		return nil, fmt.Errorf("read the age identity: %w", err)
	}
	if _, err := age.ParseIdentities(bytes.NewReader(keys)); err != nil {
		return nil, fmt.Errorf("%s is not an age identity file: use the file that age-keygen wrote", path)
	}
	return keys, nil
}

// ParseRecipients parses age public keys, and checks that a file can be encrypted for all of them.
// Its errors quote no key, because it may be a private one.
func ParseRecipients(keys []string) (all []age.Recipient, err error) {
	for _, key := range keys {
		parsed, err := age.ParseRecipients(strings.NewReader(key)) //nolint:staticcheck // users' classic keys stay valid
		if err != nil {
			return nil, errors.New("use the public key (age1...) that age-keygen prints")
		}
		all = append(all, parsed...)
	}
	if len(OfFirstKind(all)) < len(all) {
		return nil, errors.New("age cannot mix post-quantum keys (age1pq1...) with classic ones; use keys of one kind, which `age-keygen -pq=true` or `-pq=false` makes")
	}
	return all, nil
}

// OfFirstKind returns the recipients that age can combine with the first one: the post-quantum or the classic ones.
func OfFirstKind(recipients []age.Recipient) (same []age.Recipient) {
	for _, r := range recipients {
		if isPostQuantum(r) == isPostQuantum(recipients[0]) {
			same = append(same, r)
		}
	}
	return same
}

func isPostQuantum(r age.Recipient) bool {
	_, isHybrid := r.(*age.HybridRecipient)
	return isHybrid
}

// Opens reports whether one of the private keys opens what is encrypted for the recipients.
func Opens(privateKeys []byte, recipients []age.Recipient) bool {
	identities, err := age.ParseIdentities(bytes.NewReader(privateKeys))
	if err != nil {
		return false
	}
	message, err := age.EncryptReader(strings.NewReader(""), recipients...)
	if err == nil {
		_, err = age.Decrypt(message, identities...)
	}
	return err == nil
}
