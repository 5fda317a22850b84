package config

import (
	"errors"
	"path/filepath"
)

// ServerTLS names the PEM files of the user's own certificate for Postgres.
type ServerTLS struct {
	Cert string `yaml:"cert"` // the server's certificate, then any intermediates
	Key  string `yaml:"key"`
	CA   string `yaml:"ca"` // the root; optional if Cert or the system's trust store has it
}

func (t ServerTLS) validate(dataDir string) error {
	if t == (ServerTLS{}) {
		return nil
	}
	for _, f := range []struct{ key, path string }{{"cert", t.Cert}, {"key", t.Key}, {"ca", t.CA}} {
		switch key := "postgres.tls." + f.key; {
		case f.key == "ca" && f.path == "":
		case !filepath.IsAbs(f.path):
			return at(key, errors.New("give the absolute path of a PEM file; both cert and key are required"))
		case inside(f.path, dataDir):
			return at(key, errors.New("a reclone or rewind would replace this file; move it out of the data directory"))
		}
	}
	return nil
}
