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
func (n *Node) NamedFiles() (files []NamedFile) {
	add := func(key, name string, mode fs.FileMode) {
		name = path.Clean(name)
		if path.IsAbs(name) && !slices.ContainsFunc(files, func(f NamedFile) bool { return f.Path == name }) {
			files = append(files, NamedFile{key, name, mode})
		}
	}
	// Secrets come first, because one PEM file can hold a key and its certificate.
	add("postgres.tls.key", n.Postgres.TLS.Key, 0o600)
	add("http.token", n.HTTP.Token, 0o600)
	add("notify.email.password_file", n.Notify.Email.PasswordFile, 0o600)
	add("archive.credentials_file", n.Archive.CredentialsFile, 0o600)
	add("archive.age_identity_file", n.Archive.AgeIdentityFile, 0o600)
	add("archive.copy_to.credentials_file", n.Archive.CopyTo.CredentialsFile, 0o600)
	add("postgres.tls.cert", n.Postgres.TLS.Cert, 0o644)
	add("postgres.tls.ca", n.Postgres.TLS.CA, 0o644)
	add("archive.ca_file", n.Archive.CAFile, 0o644)
	add("archive.copy_to.ca_file", n.Archive.CopyTo.CAFile, 0o644)
	add("from_archive.credentials_file", n.FromArchive.CredentialsFile, 0o600)
	add("from_archive.age_identity_file", n.FromArchive.AgeIdentityFile, 0o600)
	add("from_archive.ca_file", n.FromArchive.CAFile, 0o644)
	if hook := n.Hooks.OnRoleChange; len(hook) > 0 {
		add("hooks.on_role_change", hook[0], ProgramMode)
	}
	if command := n.Notify.Command; len(command) > 0 {
		add("notify.command", command[0], ProgramMode)
	}
	return files
}
