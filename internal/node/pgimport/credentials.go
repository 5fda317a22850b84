//go:build linux

package pgimport

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/sys/statefile"
)

// This file keeps the source's credentials out of the WAL and the backups. See DESIGN.md.

const (
	keyBytes = 32
	// keyTimeout bounds one member's answer about a key.
	keyTimeout = 5 * time.Second
)

// keyring has the keys of this cluster's imports. They stay, because a rollback can bring back
// an import that has yet to clean up its source.
type keyring struct {
	mu   sync.Mutex
	file statefile.File[storedKeys]
}

type storedKeys struct {
	Format int               `json:"format"`
	Keys   map[string][]byte `json:"keys"`
}

func newKeyring(stateDir string) *keyring {
	return &keyring{file: statefile.File[storedKeys]{Path: filepath.Join(stateDir, "import-keys.json"), Format: 1}}
}

// get returns nil for a key that is missing or unreadable. Another member may have it.
func (k *keyring) get(id string) []byte {
	stored, _, _ := k.file.Load()
	return stored.Keys[id]
}

func (k *keyring) put(id string, key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	stored, _, _ := k.file.Load() // a damaged file is replaced
	keys := map[string][]byte{id: key}
	maps.Copy(keys, stored.Keys)
	if err := k.file.Save(storedKeys{k.file.Format, keys}); err != nil {
		return fmt.Errorf("save the key of the source's credentials: %w", err)
	}
	return nil
}

// serveKey stores the key in q, or else returns this member's.
func (r *Runner) serveKey(q Request) (Reply, error) {
	if len(q.Key) == keyBytes {
		return Reply{}, r.keys.put(q.Token, q.Key)
	}
	return Reply{Key: r.keys.get(q.Token)}, nil
}

// askForKey sends an OpKey to the other data members, and returns the replies of those that are up.
func (r *Runner) askForKey(ctx context.Context, id string, key []byte) map[string]Reply {
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	replies := map[string]Reply{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, name := range r.host.View().DataMembers {
		if name == r.host.Self {
			continue
		}
		all.Go(func() {
			reply, err := r.host.Ask(ctx, name, Request{Version: state.FormatVersion, Op: OpKey, Token: id, Key: key, Forwarded: true})
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				replies[name] = reply
			}
		})
	}
	all.Wait()
	return replies
}

func newCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// seal returns source without its secrets, and those encrypted under a new key. It gives the key to every
// member that is up. The others ask for it when they need it.
func (r *Runner) seal(ctx context.Context, source conninfo.Info) (conninfo.Info, *state.Sealed, error) {
	if !source.HasSecrets() {
		return source, nil, nil
	}
	id, key := connect.NewID(), make([]byte, keyBytes)
	_, _ = rand.Read(key) // it never fails
	if err := r.keys.put(id, key); err != nil {
		return source, nil, err
	}
	for name, reply := range r.askForKey(ctx, id, key) {
		if reply.Failure != nil {
			return source, nil, report.Refuse("member %s cannot keep the key of the source's credentials (%s): upgrade holdfast there, or check its disk", name, reply.Failure.Text)
		}
	}
	aead, err := newCipher(key)
	if err != nil {
		return source, nil, err
	}
	plain, err := json.Marshal(source)
	return conninfo.Info{Params: source.Params}, &state.Sealed{Key: id, Data: aead.Seal(nil, nil, plain, nil)}, err
}

var errNoKey = errors.New("no member that is up has the key of the source's credentials: repeat `holdfast import start` with the password")

// unseal returns the source of st with its secrets. After an error it has none.
func (r *Runner) unseal(ctx context.Context, st state.State) (conninfo.Info, error) {
	if st.Sealed == nil { // it has no secrets, or an earlier release began the import
		return st.Source, nil
	}
	key, err := r.findKey(ctx, st.Sealed.Key)
	if err != nil {
		return st.Source, err
	}
	aead, err := newCipher(key)
	if err != nil {
		return st.Source, errNoKey
	}
	var source conninfo.Info
	plain, err := aead.Open(nil, nil, st.Sealed.Data, nil)
	if err != nil || json.Unmarshal(plain, &source) != nil {
		return st.Source, errNoKey
	}
	return source, nil
}

func (r *Runner) findKey(ctx context.Context, id string) ([]byte, error) {
	if key := r.keys.get(id); key != nil {
		return key, nil
	}
	for _, reply := range r.askForKey(ctx, id, nil) {
		if reply.Key != nil {
			return reply.Key, r.keys.put(id, reply.Key)
		}
	}
	return nil, errNoKey
}
