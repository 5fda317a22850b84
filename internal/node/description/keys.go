package description

import (
	"encoding/json"
	"reflect"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
)

// treatment says what becomes of a key of node.yaml.
type treatment int

const (
	secret   treatment = iota // only its name is stored
	compared                  // stored, and named if the new cluster has another value
	present                   // stored, and named if the new cluster has no value
	command                   // compared, or secret if an argument may be one
	local                     // stored; it suits the old hosts or the old bucket, so Compare skips it
	own                       // not stored; it identifies a cluster or a node
)

const (
	keyNodeSettings = "postgres.settings"
	keyNodeHBA      = "postgres.hba"
)

// treatments has every key of node.yaml, which a test checks. One that it lacks would be a secret.
var treatments = byKey(map[treatment]string{
	secret: `notify.webhook notify.ping notify.email.password`,
	compared: `profile mode k cross_zone listen timing.degrade timing.remove hooks.timeout
		postgres.settings postgres.hba postgres.slot_cap postgres.replication_port
		replay.max_delay replay.throttle_commits page_check.every page_check.rate
		notify.format notify.repeat notify.email.server notify.email.tls notify.email.from notify.email.to notify.email.user
		archive.age_recipients archive.interval archive.check_every archive.backup_every archive.full_every archive.backup_at
		archive.compression archive.verify_every archive.verify_dir archive.keep archive.keep_for archive.copy_to.interval`,
	present: `postgres.tls.cert postgres.tls.key postgres.tls.ca http.token notify.email.password_file
		archive.url archive.age_identity_file archive.copy_to.url`,
	command: `hooks.on_role_change notify.command`,
	local: `state run identity postgres.bin postgres.data postgres.user http.listen
		archive.endpoint archive.region archive.path_style archive.ca_file archive.credentials_file archive.profile archive.location
		archive.copy_to.endpoint archive.copy_to.region archive.copy_to.path_style archive.copy_to.ca_file
		archive.copy_to.credentials_file archive.copy_to.profile archive.copy_to.location`,
	own: `cluster node members
		from_archive.url from_archive.endpoint from_archive.region from_archive.path_style from_archive.ca_file from_archive.credentials_file
		from_archive.profile from_archive.age_identity_file from_archive.to_time from_archive.to_lsn from_archive.to_name from_archive.before_xid
		from_archive.accept_loss`,
})

func byKey(lists map[treatment]string) map[string]treatment {
	all := map[string]treatment{}
	for t, keys := range lists {
		for key := range strings.FieldsSeq(keys) {
			all[key] = t
		}
	}
	return all
}

// EachKey calls visit with the dotted key and the field of every value in c.
func EachKey(c *config.Node, visit func(key string, field reflect.Value)) {
	walk("", reflect.ValueOf(c).Elem(), visit)
}

func walk(path string, v reflect.Value, visit func(string, reflect.Value)) {
	if v.Kind() != reflect.Struct {
		visit(path, v)
		return
	}
	for i := range v.NumField() {
		if f := v.Type().Field(i); f.IsExported() {
			name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",") // empty for an inline struct
			walk(strings.Trim(path+"."+name, "."), v.Field(i), visit)
		}
	}
}

func (d *Description) addKeys(c *config.Node) {
	EachKey(c, func(key string, field reflect.Value) {
		t := treatments[key]
		if isEmpty(field) || t == own {
			return
		}
		value, _ := json.Marshal(field.Interface()) // plain fields cannot fail
		words, _ := field.Interface().([]string)
		switch {
		case t == secret || field.Kind() == reflect.String && urlWithSecret.MatchString(field.String()):
			d.Secrets = append(d.Secrets, Secret{Key: key})
		case t == command && !harmlessArguments(words[1:]):
			d.Secrets = append(d.Secrets, Secret{key, words[0]})
		default:
			d.Node[key] = value
		}
	})
}

func isEmpty(v reflect.Value) bool {
	return v.IsZero() || (v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.Len() == 0
}

// Config returns the stored values as a node.yaml, which is not complete. It skips those that this
// version cannot read, and Compare names them.
func (d Description) Config() *config.Node {
	c := &config.Node{Cluster: d.Cluster}
	EachKey(c, func(key string, field reflect.Value) {
		if value, ok := d.Node[key]; ok && json.Unmarshal(value, field.Addr().Interface()) != nil {
			field.SetZero()
		}
	})
	for _, m := range d.Members {
		c.Members = append(c.Members, config.Member(m))
	}
	return c
}
