package config

import (
	"io/fs"
	"path"
	"slices"
)

// NamedFile is a file that node.yaml names, such as S3 credentials.
type NamedFile struct {
	Key  string // in node.yaml
	Path string
	Mode fs.FileMode // 0600 for a secret
}

// ProgramMode is the Mode of a program.
const ProgramMode = 0o755

// NamedFiles returns each file with an absolute path once.
func (c *Node) NamedFiles() (files []NamedFile) {
	add := func(key, name string, mode fs.FileMode) {
		name = path.Clean(name)
		if path.IsAbs(name) && !slices.ContainsFunc(files, func(f NamedFile) bool { return f.Path == name }) {
			files = append(files, NamedFile{key, name, mode})
		}
	}
	// Secrets come first, because one PEM file can hold a key and its certificate.
	add("postgres.tls.key", c.Postgres.TLS.Key, 0o600)
	add("http.token", c.HTTP.Token, 0o600)
	add("notify.email.password_file", c.Notify.Email.PasswordFile, 0o600)
	add("archive.credentials_file", c.Archive.CredentialsFile, 0o600)
	add("archive.age_identity_file", c.Archive.AgeIdentityFile, 0o600)
	add("archive.copy_to.credentials_file", c.Archive.CopyTo.CredentialsFile, 0o600)
	add("postgres.tls.cert", c.Postgres.TLS.Cert, 0o644)
	add("postgres.tls.ca", c.Postgres.TLS.CA, 0o644)
	add("archive.ca_file", c.Archive.CAFile, 0o644)
	add("archive.copy_to.ca_file", c.Archive.CopyTo.CAFile, 0o644)
	add("from_archive.credentials_file", c.FromArchive.CredentialsFile, 0o600)
	add("from_archive.age_identity_file", c.FromArchive.AgeIdentityFile, 0o600)
	add("from_archive.ca_file", c.FromArchive.CAFile, 0o644)
	if hook := c.Hooks.OnRoleChange; len(hook) > 0 {
		add("hooks.on_role_change", hook[0], ProgramMode)
	}
	if command := c.Notify.Command; len(command) > 0 {
		add("notify.command", command[0], ProgramMode)
	}
	return files
}
