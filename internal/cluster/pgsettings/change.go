// Package pgsettings edits the cluster-wide Postgres settings and pg_hba rules. It does no I/O.
package pgsettings

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// maxSize bounds all names, values and rules, because every Raft write carries them.
const maxSize = 32 << 10

// Change is one `config set` or `config unset`.
type Change struct {
	Set       map[string]string `json:"set,omitempty"`
	Unset     []string          `json:"unset,omitempty"`
	AddHBA    []string          `json:"add_hba,omitempty"`
	First     bool              `json:"first,omitempty"` // AddHBA goes before the existing rules
	RemoveHBA []string          `json:"remove_hba,omitempty"`
}

var (
	quotedValue = regexp.MustCompile(`^'([^']|'')*'$`)
	ruleField   = regexp.MustCompile(`("[^"]*"|[^ \t])+`)
)

// ParseSet parses NAME=VALUE arguments and rules. A value may be quoted as in postgresql.conf.
func ParseSet(args, rules []string, first bool) (Change, error) {
	c := Change{Set: map[string]string{}, First: first}
	if len(args)+len(rules) == 0 {
		return c, errors.New("nothing to set: give NAME=VALUE or --hba RULE")
	}
	for _, arg := range args {
		name, value, ok := strings.Cut(arg, "=")
		name, value = strings.ToLower(strings.TrimSpace(name)), strings.TrimLeft(value, " ")
		if !ok || name == "" || !utf8.ValidString(arg) {
			return c, fmt.Errorf("invalid argument %q: use NAME=VALUE, such as work_mem=16MB", arg)
		}
		if _, twice := c.Set[name]; twice {
			return c, fmt.Errorf("%s is given twice: remove one", name)
		}
		if quotedValue.MatchString(value) {
			value = strings.ReplaceAll(value[1:len(value)-1], "''", "'")
		}
		c.Set[name] = value
	}
	for _, rule := range rules {
		rule = normalize(rule)
		// A final backslash would join the rule with the next one.
		if rule == "" || rule[0] == '#' || strings.HasSuffix(rule, `\`) || !utf8.ValidString(rule) {
			return c, errors.New("--hba needs one line of pg_hba.conf, such as 'hostssl all all 10.0.0.0/8 scram-sha-256'")
		}
		c.AddHBA = append(c.AddHBA, rule)
	}
	return c, nil
}

// ParseUnset parses the names and rules to remove.
func ParseUnset(names, rules []string) (c Change, err error) {
	if len(names)+len(rules) == 0 {
		return c, errors.New("nothing to unset: give NAME or --hba RULE")
	}
	for _, name := range names {
		c.Unset = append(c.Unset, strings.ToLower(strings.TrimSpace(name)))
	}
	for _, rule := range rules {
		c.RemoveHBA = append(c.RemoveHBA, normalize(rule))
	}
	return c, nil
}

// normalize leaves one space between the fields of a rule.
func normalize(rule string) string { return strings.Join(ruleField.FindAllString(rule, -1), " ") }

// Apply returns a changed copy of s. The revision grows only if the content differs.
func (c Change) Apply(s cluster.Settings) (cluster.Settings, error) {
	const hint = "is not set cluster-wide: see `holdfast config list`"
	next := cluster.Settings{Revision: s.Revision, Values: Merge(s.Values, c.Set)}
	for _, name := range c.Unset {
		if _, ok := s.Values[name]; !ok {
			return s, fmt.Errorf("%s %s", name, hint)
		}
		delete(next.Values, name)
	}
	for _, rule := range c.RemoveHBA {
		if !slices.Contains(s.HBA, rule) {
			return s, fmt.Errorf("the rule %q %s", Redact(rule), hint)
		}
	}
	rules, size := slices.Concat(s.HBA, c.AddHBA), 0
	if c.First {
		rules = slices.Concat(c.AddHBA, s.HBA)
	}
	for _, rule := range rules {
		if !slices.Contains(next.HBA, rule) && !slices.Contains(c.RemoveHBA, rule) {
			next.HBA, size = append(next.HBA, rule), size+len(rule)
		}
	}
	for name, value := range next.Values {
		size += len(name) + len(value)
	}
	if size > maxSize {
		return s, fmt.Errorf("cluster-wide settings and rules are limited to %d kB: put the rest in node.yaml", maxSize>>10)
	}
	if !Equal(s, next) {
		next.Revision++
	}
	return next, nil
}

// Equal reports whether a and b have the same revision and content.
func Equal(a, b cluster.Settings) bool {
	return a.Revision == b.Revision && maps.Equal(a.Values, b.Values) && slices.Equal(a.HBA, b.HBA)
}

// Merge returns a new map in which override takes precedence over base.
func Merge(base, override map[string]string) map[string]string {
	out := make(map[string]string, len(base)+len(override))
	maps.Copy(out, base)
	maps.Copy(out, override)
	return out
}

// ruleSecret also matches misspelled options, since those are what an error quotes.
var ruleSecret = regexp.MustCompile(`(?i)((?:pas|pw|secr)\w*)\s*=\s*` + ruleField.String())

// Redact hides the passwords in a rule.
func Redact(rule string) string { return ruleSecret.ReplaceAllString(rule, "$1=***") }
