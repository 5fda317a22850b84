package kubeaudit

import (
	"encoding/json"
	"path"
	"regexp"
	"slices"
	"strings"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	"k8s.io/apimachinery/pkg/labels"
)

// manifest is an object on its way through Kustomize and Flux.
type manifest struct {
	tree
	origin
	formerNames, formerNamespaces []string // a patch may still use them
}

func (m manifest) kind() string { return text(m.tree, "kind") }

func (m manifest) group() string {
	group, _ := path.Split(text(m.tree, "apiVersion"))
	return strings.TrimSuffix(group, "/")
}

func (m manifest) isDatabasePart() bool { return strings.HasSuffix(m.group(), ".cnpg.io") }

// selector is the target of a Kustomize patch.
type selector struct{ Group, Kind, Name, Namespace, LabelSelector, AnnotationSelector string }

func (s selector) matches(m manifest) bool {
	like := func(pattern string, values ...string) bool {
		re, err := regexp.Compile("^(?:" + pattern + ")$")
		return pattern == "" || slices.Contains(values, pattern) || err == nil && slices.ContainsFunc(values, re.MatchString)
	}
	selects := func(query, field string) bool {
		if query == "" {
			return true
		}
		var set labels.Set
		parsed, err := labels.Parse(query)
		return err == nil && convert(lookup(m.tree, "metadata", field), &set) == nil && parsed.Matches(set)
	}
	return like(s.Group, m.group()) && like(s.Kind, m.kind()) &&
		like(s.Name, append([]string{text(m.tree, "metadata", "name")}, m.formerNames...)...) &&
		like(s.Namespace, append([]string{text(m.tree, "metadata", "namespace")}, m.formerNamespaces...)...) &&
		selects(s.LabelSelector, "labels") && selects(s.AnnotationSelector, "annotations")
}

// applyPatch applies a merge patch or a list of JSON Patch operations. It reports whether any object matched.
func applyPatch(objects []manifest, patch any, target *selector) (_ []manifest, matched bool) {
	fields, isMerge := patch.(tree)
	if target == nil {
		if text(fields, "kind") == "" {
			return objects, false
		}
		target = &selector{Group: manifest{tree: fields}.group(), Kind: text(fields, "kind"), Name: text(fields, "metadata", "name")}
	}
	var kept []manifest
	for _, m := range objects {
		if target.matches(m) {
			matched = true
			switch {
			case fields["$patch"] == "delete":
				continue
			case isMerge:
				identity := tree{"apiVersion": m.tree["apiVersion"], "kind": m.tree["kind"],
					"metadata": tree{"name": lookup(m.tree, "metadata", "name"), "namespace": lookup(m.tree, "metadata", "namespace")}}
				m.tree = merge(merge(m.tree, fields), identity)
			default:
				if err := m.applyOperations(patch); err != nil {
					m.doubt = "a JSON patch does not apply: " + err.Error()
				}
			}
		}
		kept = append(kept, m)
	}
	return kept, matched
}

// merge returns base with a patch applied, and changes neither. A list is
// replaced, as Kustomize does for a custom resource.
func merge(base, patch tree) tree {
	merged := tree{}
	if patch["$patch"] != "replace" {
		for key, value := range base {
			merged[key] = value
		}
	}
	for key, value := range patch {
		child, isTree := value.(tree)
		switch {
		case value == nil || key == "$patch" || child["$patch"] == "delete":
			delete(merged, key)
		case isTree:
			old, _ := merged[key].(tree)
			merged[key] = merge(old, child)
		default:
			merged[key] = value
		}
	}
	return merged
}

func (m *manifest) applyOperations(operations any) error {
	var patch jsonpatch.Patch
	if err := convert(operations, &patch); err != nil {
		return err
	}
	data, err := json.Marshal(m.tree)
	if err != nil {
		return err
	}
	if data, err = patch.Apply(data); err != nil {
		return err
	}
	var patched tree
	if err := json.Unmarshal(data, &patched); err != nil {
		return err
	}
	m.tree = patched
	return nil
}
