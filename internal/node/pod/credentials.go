package pod

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/holdfast-db/holdfast/internal/infra/kube"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file keeps `helm rollback` from bringing back a password or token that somebody has replaced.
// Each revision holds the values of its time. The Secret NAME-rollback has the latest ones, in
// keys that no revision has.

// generatedKeys maps the suffix of each Secret that the chart generates to the key of its credential.
var generatedKeys = map[string]string{"app": "password", "proxy": "token", "metrics": "token"}

type secret struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Data     map[string][]byte `json:"data"`
}

// latestCredential is the value of a key of NAME-rollback, as JSON.
type latestCredential struct {
	Format int       `json:"format"`
	Secret types.UID `json:"secret"`
	Value  []byte    `json:"value"`
}

const credentialFormat = 1

// setByHelm reports whether nobody else has written the key's present value.
func (s secret) setByHelm(key string) bool {
	owners := slices.DeleteFunc(slices.Clone(s.Metadata.ManagedFields), func(e metav1.ManagedFieldsEntry) bool {
		var fields struct {
			Data map[string]struct{} `json:"f:data"`
		}
		if e.FieldsV1 == nil || json.Unmarshal(e.FieldsV1.GetRawBytes(), &fields) != nil {
			return true
		}
		_, owns := fields.Data["f:"+key]
		return !owns
	})
	isOther := func(e metav1.ManagedFieldsEntry) bool { return !strings.Contains(e.Manager, "helm") }
	return len(owners) > 0 && !slices.ContainsFunc(owners, isOther)
}

// wasRolledBack reports whether Helm has changed the credential. An upgrade never does, because the chart reads it back.
func (s secret) wasRolledBack(key string, latest latestCredential) bool {
	return latest.Secret == s.Metadata.UID && !bytes.Equal(s.Data[key], latest.Value) && s.setByHelm(key)
}

// passwordInURI matches a password and what precedes it, in a libpq or a JDBC string.
var passwordInURI = regexp.MustCompile(`^(postgresql://[^:@/]*:)[^@/]*(@)|(&password=)[^&]*`)

// withCredential returns the keys that must change for this credential: its own, and the connection strings.
func (s secret) withCredential(key string, value []byte) map[string][]byte {
	escaped := strings.ReplaceAll(url.QueryEscape(strings.TrimRight(string(value), "\r\n")), "+", "%20")
	changed := map[string][]byte{key: value}
	for name, text := range s.Data {
		if strings.HasSuffix(name, "uri") {
			changed[name] = passwordInURI.ReplaceAll(text, []byte("${1}${3}"+escaped+"${2}"))
		}
	}
	maps.DeleteFunc(changed, func(name string, text []byte) bool { return bytes.Equal(text, s.Data[name]) })
	return changed
}

func (s secret) isGeneratedFor(cluster string) bool {
	return s.Metadata.Labels["holdfast/cluster"] == cluster
}

// keepCredential follows one Secret until ctx ends. Every pod does, because a rollback may replace any of them.
// Without the permission, the Secret is the user's own, or the chart is an earlier one.
func (p *platform) keepCredential(ctx context.Context, suffix string) {
	for {
		pause := retryInterval
		if err := p.watchCredential(ctx, suffix); err != nil {
			pause = 15 * time.Second
			p.Log.Debug("cannot follow a Secret", "secret", p.config.Cluster+"-"+suffix, "error", err)
		}
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

func (p *platform) watchCredential(ctx context.Context, suffix string) error {
	ctx, cancel := context.WithTimeout(ctx, rewatchEvery)
	defer cancel()
	w, err := p.api.secrets.Watch(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + p.config.Cluster + "-" + suffix, ResourceVersion: fromCache})
	if err != nil {
		return err
	}
	defer w.Stop()
	err = errEmptyWatch
	for event := range w.ResultChan() {
		if event.Type != watch.Added && event.Type != watch.Modified {
			continue
		}
		err = p.reconcileCredential(ctx, suffix)
		for apierrors.IsConflict(err) && wait.Sleep(ctx, retryInterval) { // another pod was faster
			err = p.reconcileCredential(ctx, suffix)
		}
		if err != nil {
			break
		}
	}
	return err
}

// reconcileCredential records a new credential and puts it into the connection strings, or restores the recorded one.
// It reads the record first, so that it never compares a Secret with a record of a later time.
func (p *platform) reconcileCredential(ctx context.Context, suffix string) error {
	record, err := p.readSecret(ctx, "rollback")
	if err != nil {
		return err
	}
	s, err := p.readSecret(ctx, suffix)
	if err != nil {
		return err
	}
	key := generatedKeys[suffix]
	var latest latestCredential
	_ = json.Unmarshal(record.Data[suffix], &latest) // there is none at first
	switch {
	case !s.isGeneratedFor(p.config.Cluster) || latest.Format > credentialFormat || len(s.Data[key]) == 0:
		return nil
	case s.wasRolledBack(key, latest):
		if err := p.patchSecret(ctx, s, s.withCredential(key, latest.Value)); err != nil {
			return err
		}
		p.Log.Warn("restored a credential that Helm had set back to an earlier value", "secret", s.Metadata.Name, "key", key)
		return nil
	}
	now, err := json.Marshal(latestCredential{credentialFormat, s.Metadata.UID, s.Data[key]})
	if err != nil {
		return err
	}
	if !bytes.Equal(now, record.Data[suffix]) {
		if err := p.patchSecret(ctx, record, map[string][]byte{suffix: now}); err != nil {
			return err
		}
	}
	if stale := s.withCredential(key, s.Data[key]); len(stale) > 0 {
		return p.patchSecret(ctx, s, stale)
	}
	return p.disown(ctx, s)
}

// disown gives up the keys that an agent has written, so that Helm's server-side apply may change them again.
func (p *platform) disown(ctx context.Context, s secret) error {
	others := slices.DeleteFunc(slices.Clone(s.Metadata.ManagedFields), func(e metav1.ManagedFieldsEntry) bool { return e.Manager == fieldManager })
	if len(others) == len(s.Metadata.ManagedFields) || len(others) == 0 { // the API server ignores an empty list
		return nil
	}
	owners, err := json.Marshal(others)
	if err != nil {
		return err
	}
	patch := fmt.Appendf(nil, `{"metadata": {"resourceVersion": %q, "managedFields": %s}}`, s.Metadata.ResourceVersion, owners)
	_, err = p.api.secrets.Patch(ctx, s.Metadata.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager})
	return err
}

// copyPassword keeps the password in force in the generated Secret while the pods mount another one.
// A rollback to a revision that mounts the generated Secret then changes no password.
func (p *platform) copyPassword(ctx context.Context) {
	var copied string
	for pause := time.Second; wait.Sleep(ctx, pause); {
		pause = time.Second
		password := p.passwordInForce.Load()
		if password == nil || *password == copied {
			continue
		}
		if err := p.setGeneratedPassword(ctx, *password); err != nil {
			pause = 15 * time.Second
			p.Log.Debug("cannot copy the password to the generated Secret", "error", err)
			continue
		}
		copied = *password
	}
}

func (p *platform) setGeneratedPassword(ctx context.Context, password string) error {
	ctx, cancel := context.WithTimeout(ctx, rewatchEvery)
	defer cancel()
	s, err := p.readSecret(ctx, "app")
	switch {
	case apierrors.IsNotFound(err) || apierrors.IsForbidden(err): // the chart has generated none
		return nil
	case err != nil:
		return err
	}
	changed := s.withCredential(generatedKeys["app"], []byte(password))
	if !s.isGeneratedFor(p.config.Cluster) || len(changed) == 0 {
		return nil
	}
	return p.patchSecret(ctx, s, changed)
}

func (p *platform) readSecret(ctx context.Context, suffix string) (secret, error) {
	object, err := p.api.secrets.Get(ctx, p.config.Cluster+"-"+suffix, metav1.GetOptions{})
	if err != nil {
		return secret{}, err
	}
	return kube.Decode[secret](object)
}

// patchSecret sets these keys, unless s has changed since it was read.
func (p *platform) patchSecret(ctx context.Context, s secret, data map[string][]byte) error {
	keys, err := json.Marshal(data)
	if err != nil {
		return err
	}
	patch := fmt.Appendf(nil, `{"metadata": {"resourceVersion": %q}, "data": %s}`, s.Metadata.ResourceVersion, keys)
	_, err = p.api.secrets.Patch(ctx, s.Metadata.Name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: fieldManager})
	return err
}
