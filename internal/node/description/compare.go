package description

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// Difference is something that the old cluster had and the new one has not.
type Difference struct {
	Key  string `json:"key"`
	Text string `json:"text"`
	Next string `json:"next_step"`
}

func (d Difference) String() string { return d.Key + ": " + d.Text + ". " + d.Next + "." }

const editNodeFile = "Set it in each node.yaml, or in the chart's values"

// nextSteps has those that are not editNodeFile.
var nextSteps = map[string]string{
	"mode":            "Use `holdfast cluster set --mode` once the cluster has its standbys",
	"k":               "Use `holdfast cluster set --k` once the cluster has its standbys",
	"cross_zone":      "Give the members zones, and run `holdfast cluster set --cross-zone`",
	"archive":         "The new cluster has no backups: give it an archive under a new prefix, with --archive or archive.url",
	"archive.copy_to": "Give the new cluster a copy under a new prefix, with --archive-copy-to or archive.copy_to",
	"http.token":      "To serve other hosts again, set http.listen and http.token in each node.yaml",
}

// sections are named as a whole if the new cluster lacks them. An outer one comes last.
var sections = []string{"archive.copy_to", "archive", "notify.email", "postgres.tls"}

// Compare names what a new cluster lacks of the old one. It leaves out the cluster-wide settings and
// rules that old holds, because only the first node can tell whether they fit.
func Compare(old, now Description) []Difference {
	return slices.Concat(compareKeys(old, now), compareSettings(old, now), compareRules(old, now), missingSecrets(old, now),
		compareMembers(old, now), missingProxies(old))
}

func compareKeys(old, now Description) (all []Difference) {
	absent := map[string][]string{} // the old values, by section
	for _, key := range sortedKeys(old.Node) {
		t, known := treatments[key]
		value, has := now.Node[key]
		section := now.absentSection(key)
		switch was := show(old.Node[key]); {
		case !known:
			all = append(all, Difference{key, "it was " + was + ", and this version of holdfast lacks the key", "Upgrade holdfast, then set it"})
		case section != "":
			absent[section] = append(absent[section], strings.TrimPrefix(key, section+".")+": "+was)
		case t == local || key == keyNodeSettings || key == keyNodeHBA:
		case !has && !now.hasSecret(Secret{Key: key}):
			all = append(all, difference(key, "it was "+was+", and is not set"))
		case has && t != present && !bytes.Equal(value, old.Node[key]):
			all = append(all, difference(key, "it was "+was+", and is "+show(value)))
		}
	}
	for _, section := range sortedKeys(absent) {
		all = append(all, difference(section, "it was {"+strings.Join(absent[section], ", ")+"}, and is not set"))
	}
	return all
}

func difference(key, text string) Difference {
	if next := nextSteps[key]; next != "" {
		return Difference{key, text, next}
	}
	return Difference{key, text, editNodeFile}
}

// absentSection returns the section of key if d has no value in it, or "".
func (d Description) absentSection(key string) string {
	for _, section := range sections {
		inside := func(k string) bool { return strings.HasPrefix(k, section+".") }
		if inside(key) && !slices.ContainsFunc(sortedKeys(d.Node), inside) {
			return section
		}
	}
	return ""
}

func show(value json.RawMessage) string {
	var v any
	decoder := json.NewDecoder(bytes.NewReader(value))
	decoder.UseNumber()
	_ = decoder.Decode(&v) // it was parsed before
	return fmt.Sprint(v)
}

// ArchiverDifference names a setting for which IsArchiver holds. prefix is the key of its list.
func ArchiverDifference(prefix, name string) Difference {
	return Difference{prefix + "." + name, "it is not carried over, because it would write to the old cluster's archive", "Set it again with a new destination"}
}

func compareSettings(old, now Description) (all []Difference) {
	was, is := old.Config().Postgres.Settings, now.Config().Postgres.Settings
	for _, name := range sortedKeys(was) {
		key := keyNodeSettings + "." + name
		value, has := is[name]
		_, overridden := old.Settings[name]
		switch {
		case overridden || has && value == was[name]:
		case has:
			all = append(all, difference(key, "it was "+was[name]+", and is "+value))
		case IsArchiver(name):
			all = append(all, ArchiverDifference(keyNodeSettings, name))
		case DependsOnMemory(name):
			all = append(all, Difference{key, "it was " + was[name] + ". The restore keeps it in postgresql.conf, or lowers it if the host lacks the memory",
				"Check it with `holdfast config list`"})
		default:
			all = append(all, difference(key, "it was "+was[name]+", and is not set"))
		}
	}
	return all
}

func compareRules(old, now Description) []Difference {
	was, is := old.Config().Postgres.HBA, now.Config().Postgres.HBA
	moved, _ := Relocate(keyNodeHBA, was, old.Hosts(), now.Hosts())
	if slices.Equal(is, was) && !slices.Equal(is, moved) {
		return []Difference{{keyNodeHBA, "the rules name the old hosts' network, and the new hosts are in another", "Add rules for the clients there"}}
	}
	if slices.Equal(is, moved) {
		return nil
	}
	list := func(rules []string) string { return "[" + strings.Join(rules, "; ") + "]" }
	return []Difference{difference(keyNodeHBA, "the rules were "+list(was)+", and are "+list(is))}
}

// hasSecret ignores the hint unless s has one.
func (d Description) hasSecret(s Secret) bool {
	return slices.ContainsFunc(d.Secrets, func(own Secret) bool { return own.Key == s.Key && (s.Hint == "" || own.Hint == s.Hint) })
}

func missingSecrets(old, now Description) (all []Difference) {
	for _, s := range old.Secrets {
		_, replaced := now.Node[s.Key]
		if now.hasSecret(s) || replaced && s.Key != keyNodeHBA {
			continue
		}
		d := Difference{s.Key, "it was left out of the description as a possible secret", editNodeFile}
		prefix, name, isSetting := cutSetting(s.Key)
		switch {
		case isSetting && IsArchiver(name):
			d = ArchiverDifference(prefix, name)
		case isSetting:
			d.Next = "The restored postgresql.conf should have it: check with `holdfast config list`"
		case s.Key == KeyHBA:
			d.Text, d.Next = "the rule "+quote(s.Hint+" …")+" was left out for its password, so later rules apply to its clients", "Add it with `holdfast config set --hba`"
		case s.Key == keyNodeHBA:
			d.Text = "the rule " + quote(s.Hint+" …") + " was left out for its password, so later rules apply to its clients"
		case s.Hint != "":
			d.Text = "it ran " + s.Hint + ", and was left out because an argument may be a secret"
		}
		all = append(all, d)
	}
	return all
}

func cutSetting(key string) (prefix, name string, ok bool) {
	for _, prefix := range []string{KeySettings, keyNodeSettings} {
		if name, ok := strings.CutPrefix(key, prefix+"."); ok {
			return prefix, name, true
		}
	}
	return "", "", false
}

// shape counts what members give a cluster. Their names and addresses do not matter.
type shape struct{ members, promotable, readers, zones, priorities int }

func shapeOf(members []Member) (s shape) {
	zones, priorities := map[string]bool{}, map[int]bool{}
	for _, m := range members {
		if m.Zone != "" {
			zones[m.Zone] = true
		}
		if m.Reader {
			s.readers++
		} else if !m.Witness {
			s.promotable++
			priorities[m.Priority] = true
		}
	}
	s.members, s.zones, s.priorities = len(members), len(zones), len(priorities)
	return s
}

func compareMembers(old, now Description) []Difference {
	was, is := shapeOf(old.Members), shapeOf(now.Members)
	fewer := is.members < was.members || is.promotable < was.promotable || is.readers < was.readers
	if !fewer && is.zones >= was.zones && is.priorities >= was.priorities {
		return nil
	}
	return []Difference{{"members", "they were " + listMembers(old.Members) + ", and the new cluster starts with " + listMembers(now.Members),
		"Give the same options with --node, or add members later"}}
}

func listMembers(members []Member) string {
	var all []string
	for _, m := range members {
		text := m.Name
		if m.Zone != "" {
			text += ",zone=" + m.Zone
		}
		if m.Witness {
			text += ",witness"
		}
		if m.Reader {
			text += ",reader"
		}
		if m.Priority != 0 {
			text += fmt.Sprintf(",priority=%d", m.Priority)
		}
		all = append(all, text)
	}
	return "[" + strings.Join(all, " ") + "]"
}

func missingProxies(old Description) (all []Difference) {
	for _, p := range old.Proxies {
		command := strings.Join(append([]string{"holdfast proxy issue " + p.Name}, p.Roles...), " --role ")
		all = append(all, Difference{"proxies." + p.Name, "its credential is not valid in the new cluster", "Run `" + command + "`, and give the proxy the new file"})
	}
	return all
}

// Changes lists the values of node.yaml that after has and before has not, as "key: value".
func Changes(before, after Description) (all []string) {
	for _, key := range sortedKeys(after.Node) {
		switch {
		case bytes.Equal(before.Node[key], after.Node[key]):
		case key == keyNodeSettings:
			all = append(all, key+": "+strings.Join(sortedKeys(after.Config().Postgres.Settings), ", "))
		case key == keyNodeHBA:
			all = append(all, key+": "+strings.Join(after.Config().Postgres.HBA, "; "))
		default:
			all = append(all, key+": "+show(after.Node[key]))
		}
	}
	return all
}
