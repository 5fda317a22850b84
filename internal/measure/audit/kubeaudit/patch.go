package kubeaudit

import (
	"encoding/json"
	"maps"
	"reflect"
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
	formerNamespaces []string // a patch may still use them
}

func (m manifest) kind() string { return text(m.tree, "kind") }

func (m manifest) group() string { return groupOf(text(m.tree, "apiVersion")) }

func (m manifest) isDatabasePart() bool { return strings.HasSuffix(m.group(), ".cnpg.io") }

func (m manifest) isWorkload() bool { return slices.Contains(workloadKinds, m.kind()) }

// changesDatabase is true for the kinds that a doubt about their content keeps from being checked.
func (m manifest) changesDatabase() bool {
	return m.isDatabasePart() || m.isWorkload() || m.isRelease() && m.kind() != valuesKind || otherOperators[m.group()+"/"+m.kind()] != ""
}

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
				patched := fields
				if m.isWorkload() {
					patched = withMergedLists(m.tree, fields)
				}
				m.tree = merge(merge(m.tree, patched), identity)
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
		maps.Copy(merged, base)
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

// mergeKeys identify the items of the lists of a pod that a strategic merge patch merges.
var mergeKeys = map[string]string{"containers": "name", "initContainers": "name", "volumes": "name", "env": "name", "volumeMounts": "mountPath", "ports": "containerPort"}

// withMergedLists returns a patch whose lists include the items of base that it leaves alone.
func withMergedLists(base, patch tree) tree {
	full := maps.Clone(patch)
	for key, value := range patch {
		switch v := value.(type) {
		case tree:
			if old, ok := base[key].(tree); ok && v["$patch"] == nil {
				full[key] = withMergedLists(old, v)
			}
		case []any:
			if id := mergeKeys[key]; id != "" {
				full[key] = mergeList(treesAt(base, key), treesAt(patch, key), id)
			}
		}
	}
	return full
}

func mergeList(items, patches []tree, id string) (merged []any) {
	if slices.ContainsFunc(patches, func(p tree) bool { return p["$patch"] == "replace" && p[id] == nil }) {
		items = nil
	}
	for _, p := range patches {
		i := slices.IndexFunc(items, func(item tree) bool { return reflect.DeepEqual(item[id], p[id]) })
		switch {
		case i >= 0 && p["$patch"] == "delete":
			items = slices.Delete(items, i, i+1)
		case i >= 0:
			items[i] = merge(items[i], withMergedLists(items[i], p))
		case p["$patch"] == nil:
			items = append(items, merge(nil, p))
		}
	}
	for _, item := range items {
		merged = append(merged, item)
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
