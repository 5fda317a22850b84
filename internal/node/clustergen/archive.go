package clustergen

import (
	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/config"
)

// archiveYAML returns the archive sections of a data member's node.yaml.
func (s Spec) archiveYAML() string {
	text := "\n# Without an archive there are no backups. See docs/cluster/backups.md.\n# archive:\n#   url: s3://bucket/prefix\n"
	if s.Archive.URL != "" {
		text = "\n# WAL and a daily base backup go to URL/" + s.Name + " and stay for 14 days. Keep it identical on every node.\n" + section("archive", s.Archive)
	}
	if s.FromArchive.URL != "" {
		text += "\n# The first node restores this archive at bootstrap. It is not read afterwards.\n" + section("from_archive", s.FromArchive)
	}
	return text
}

func section[T config.Archive | config.FromArchive](key string, value T) string {
	text, _ := yaml.MarshalWithOptions(map[string]T{key: value}, yaml.IndentSequence(true)) // plain fields cannot fail
	return string(text)
}
