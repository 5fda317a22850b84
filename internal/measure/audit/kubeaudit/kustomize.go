package kubeaudit

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// kustomization holds the fields of a kustomization.yaml that can change a checked object.
type kustomization struct {
	Resources, Bases, Components        []string
	Namespace, NamePrefix, NameSuffix   string
	CommonLabels, CommonAnnotations     tree
	Patches, PatchesJSON6902            []patchEntry
	PatchesStrategicMerge, Transformers []string
	Configurations                      []string
	Replacements                        []tree
	HelmCharts                          []helmChart
	ConfigMapGenerator                  []generator
	Images                              []imageChange
	Replicas                            []struct {
		Name  string
		Count any
	}
}

type patchEntry struct {
	Path, Patch string
	Target      *selector
}

// fluxSpec is the spec of a Flux Kustomization.
type fluxSpec struct {
	kustomization
	Path, TargetNamespace string
	PostBuild             struct {
		Substitute     tree
		SubstituteFrom []struct{ Kind, Name string }
	}
}

var kustomizationNames = []string{"kustomization.yaml", "kustomization.yml", "Kustomization"}

// kustomizationIn returns the path of a directory's kustomization, or "".
func kustomizationIn(dir string) string {
	for _, name := range kustomizationNames {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil && info.Mode().IsRegular() {
			return filepath.Join(dir, name)
		}
	}
	return ""
}

// build renders one entry point from local files. It runs no program and
// fetches nothing; an object that would need either gets a doubt. Kustomize's own
// library would clone remote bases, and refuses a repository with one missing file.
type build struct {
	*repository
	used    map[string]bool // every file that was read
	active  map[string]bool // the kustomizations being rendered
	applied map[string]bool // the Flux Kustomizations that were followed
	unread  []gap           // resources that are remote or missing
	orphans []string        // patches for a Cluster that is not in the input
	// rendered counts files and objects each time that they are included. Bases that include
	// each other twice would otherwise double the work at every level.
	rendered int
}

func (b *build) read(name string) []any {
	b.used[name] = true
	documents := b.file(name).documents
	b.rendered += max(1, countItems(documents))
	if b.rendered > maxRendered {
		return nil
	}
	return documents
}

// render returns the objects of a file, a kustomization or a plain directory.
func (b *build) render(path string) (objects []manifest) {
	info, err := os.Stat(path)
	switch {
	case err != nil || b.rendered > maxRendered:
		return nil
	case !info.IsDir() && slices.Contains(kustomizationNames, filepath.Base(path)):
		return b.kustomize(path, nil)
	case !info.IsDir():
		return manifestsOf(b.read(path), path)
	case kustomizationIn(path) != "":
		return b.kustomize(kustomizationIn(path), nil)
	}
	entries, _ := os.ReadDir(path) // Flux applies all that a directory without a kustomization holds
	for _, e := range entries {
		if full := filepath.Join(path, e.Name()); !strings.HasPrefix(e.Name(), ".") && (e.IsDir() && !isChart(full) || e.Type().IsRegular() && isManifestName(e.Name())) {
			objects = append(objects, b.render(full)...)
		}
	}
	return objects
}

// kustomize applies a kustomization. A component gets the objects of its user.
func (b *build) kustomize(file string, objects []manifest) []manifest {
	canonical, _ := filepath.EvalSymlinks(file)
	if b.active[canonical] || b.rendered > maxRendered {
		return objects
	}
	b.active[canonical] = true
	defer delete(b.active, canonical)
	documents := b.read(file)
	at := slices.IndexFunc(documents, func(d any) bool { return d != nil })
	if at < 0 {
		return doubt(objects, file+" cannot be read")
	}
	if flux := manifestsOf(documents, file); len(flux) > 0 && flux[0].group() == fluxGroup {
		return append(objects, flux...) // only the file's name is Kustomize's
	}
	var k kustomization
	if err := convert(documents[at], &k); err != nil {
		return doubt(objects, fmt.Sprintf("%s: %v", file, explain(err)))
	}
	return b.apply(k, filepath.Dir(file), file, objects)
}

func (b *build) apply(k kustomization, dir, file string, objects []manifest) []manifest {
	for _, resource := range slices.Concat(k.Bases, k.Resources) {
		objects = append(objects, b.render(filepath.Join(dir, resource))...)
		b.noteUnread(dir, resource, file)
		if strings.Contains(resource, "/hetznercloud/csi-driver/") { // it has the default class of the chart
			objects = append(objects, manifest{tree: helmRelease("HelmRelease", "hcloud-csi", "", "hcloud-csi", nil), origin: origin{file: file}})
		}
	}
	for _, chart := range k.HelmCharts {
		objects = append(objects, b.helmChart(chart, dir, file))
	}
	for _, g := range k.ConfigMapGenerator {
		objects = b.generate(objects, g, dir, file)
	}
	for _, component := range k.Components {
		if found := kustomizationIn(filepath.Join(dir, component)); found != "" {
			objects = b.kustomize(found, objects)
		} else {
			objects = doubt(objects, "the component "+component+" is not in the input")
		}
	}
	for _, p := range k.PatchesStrategicMerge {
		entry := patchEntry{Path: p}
		if strings.Contains(p, "\n") {
			entry = patchEntry{Patch: p}
		}
		objects = b.patch(objects, entry, dir, file)
	}
	for _, p := range slices.Concat(k.Patches, k.PatchesJSON6902) {
		objects = b.patch(objects, p, dir, file)
	}
	for i := range objects {
		objects[i].setImagesAndReplicas(k)
		objects[i].rename(k)
	}
	return b.doubtTransformed(k, dir, objects)
}

// noteUnread records a resource that is not in the input. It may hide a database, unless it is
// remote, as operators are, or a file that is named like a Secret, which git often ignores.
func (b *build) noteUnread(dir, resource, file string) {
	if _, err := os.Stat(filepath.Join(dir, resource)); err == nil {
		return
	}
	g := gap{topic: "Kustomize resources", what: resource + " in " + file, why: "it is missing", minor: isManifestName(resource) && secretFile.MatchString(filepath.Base(resource))}
	if remoteResource.MatchString(resource) {
		g.what, g.why, g.minor = "a remote resource in "+file, "nothing is fetched; "+renderFirst, true // its URL can hold a token
	}
	b.unread = append(b.unread, g)
}

var secretFile = regexp.MustCompile(`(?i)secret|credential`)

var remoteResource = regexp.MustCompile(`^(\w+://|git@|git::|[\w-]+(\.[\w-]+)+/)`)

func (b *build) patch(objects []manifest, p patchEntry, dir, file string) []manifest {
	content := parse(file, p.Patch, true)
	if p.Path != "" {
		file = filepath.Join(dir, p.Path)
		b.used[file] = true
		content = b.file(file)
	}
	if len(content.broken) > 0 || content.template || len(content.documents) == 0 {
		for i, m := range objects {
			if m.changesDatabase() && (p.Target == nil || p.Target.matches(m)) {
				objects[i].doubt = "the patch in " + file + " cannot be read"
			}
		}
	}
	for _, document := range content.documents {
		if document == nil {
			continue
		}
		var matched bool
		objects, matched = applyPatch(objects, document, p.Target)
		if fields, _ := document.(tree); !matched && p.Target == nil && fields["kind"] == "Cluster" && (manifest{tree: fields}).isDatabasePart() {
			b.orphans = append(b.orphans, file)
		}
	}
	return objects
}

// rename applies the namespace, prefix, suffix, labels and annotations.
func (m *manifest) rename(k kustomization) {
	metadata := tree{}
	if k.CommonLabels != nil {
		metadata["labels"] = k.CommonLabels
	}
	if k.CommonAnnotations != nil {
		metadata["annotations"] = k.CommonAnnotations
	}
	if k.Namespace != "" && !slices.Contains([]string{"StorageClass", "VolumeSnapshotClass", "Node", "PersistentVolume"}, m.kind()) {
		m.formerNamespaces, metadata["namespace"] = append(slices.Clone(m.formerNamespaces), text(m.tree, "metadata", "namespace")), k.Namespace
	}
	if name := text(m.tree, "metadata", "name"); k.NamePrefix+k.NameSuffix != "" {
		m.formerNames, metadata["name"] = append(slices.Clone(m.formerNames), name), k.NamePrefix+name+k.NameSuffix
		// Kustomize updates a reference in a custom resource only if a configuration describes it.
		if len(k.Configurations) > 0 && m.isDatabasePart() {
			m.doubt = "Kustomize's configurations may rename what it refers to"
		}
	}
	m.tree = merge(m.tree, tree{"metadata": metadata})
}

var storageField = regexp.MustCompile(`(?i)volume|storage|persistence|replicas`)

// doubtTransformed marks the objects that a replacement or a transformer may change.
func (b *build) doubtTransformed(k kustomization, dir string, objects []manifest) []manifest {
	var rules []any
	for _, r := range k.Replacements {
		if file := text(r, "path"); file != "" {
			rules = append(rules, b.read(filepath.Join(dir, file))...)
		} else {
			rules = append(rules, r["targets"])
		}
	}
	for _, t := range k.Transformers {
		rules = append(append(rules, t), b.read(filepath.Join(dir, t))...)
	}
	words := strings.FieldsFunc(fmt.Sprint(rules...), func(r rune) bool { return strings.ContainsRune(" :[]\n", r) })
	for i, m := range objects {
		// Most rules for a workload set a label or a variable.
		changed := m.isDatabasePart() || m.changesDatabase() && storageField.MatchString(strings.Join(words, " "))
		if changed && slices.Contains(words, m.kind()) {
			objects[i].doubt = "a Kustomize replacement or transformer changes it"
		}
	}
	return objects
}

func doubt(objects []manifest, why string) []manifest {
	for i, m := range objects {
		if m.changesDatabase() {
			objects[i].doubt = why
		}
	}
	return objects
}

const fluxGroup = "kustomize.toolkit.fluxcd.io"

// followFlux adds what the Flux Kustomizations among the objects apply.
func (b *build) followFlux(objects []manifest) []manifest {
	for i := 0; i < len(objects); i++ {
		m := objects[i]
		var spec fluxSpec
		if m.group() != fluxGroup || convert(m.tree["spec"], &spec) != nil {
			continue
		}
		dir := repositoryPath(m.file, spec.Path)
		key := m.file + "\n" + text(m.tree, "metadata", "name") + "\n" + dir
		if dir == "" || b.applied[key] {
			continue
		}
		b.applied[key], spec.Namespace = true, spec.TargetNamespace
		values := b.variables(spec, m.file)
		for _, child := range b.apply(spec.kustomization, dir, m.file, b.render(dir)) {
			if child.group() == fluxGroup && len(values) == 0 {
				objects = append(objects, child)
			} else if resolved, err := child.resolve(values); err == nil {
				objects = append(objects, resolved)
			}
		}
	}
	return objects
}

// resolve returns a copy with its variables replaced.
func (m manifest) resolve(values map[string]string) (manifest, error) {
	var copied tree
	if err := convert(m.tree, &copied); err != nil {
		return m, err
	}
	m.tree, m.unknown = copied, append(slices.Clone(m.unknown), substitute(copied, values)...)
	return m, nil
}

// repositoryPath finds a path that is relative to the root of the repository, which is above file.
func repositoryPath(file, path string) string {
	if path = filepath.Clean("/" + path); path == "/" {
		return "" // matches any directory, and often names another repository
	}
	for dir := filepath.Dir(file); ; dir = filepath.Join(dir, "..") {
		if info, err := os.Stat(filepath.Join(dir, path)); err == nil && info.IsDir() {
			return filepath.Join(dir, path)
		}
		absolute, err := filepath.Abs(dir)
		if _, gitErr := os.Stat(filepath.Join(dir, ".git")); err != nil || gitErr == nil || filepath.Dir(absolute) == absolute {
			return ""
		}
	}
}

// variables returns the values of postBuild. Those in Secrets stay unknown.
func (b *build) variables(spec fluxSpec, file string) map[string]string {
	all := tree{}
	for _, from := range spec.PostBuild.SubstituteFrom {
		if candidates := b.configMaps[from.Name]; from.Kind == "ConfigMap" && len(candidates) > 0 {
			here := origin{file: file}
			closest := slices.MaxFunc(candidates, func(x, y manifest) int { return cmp.Compare(here.closeness(x.origin), here.closeness(y.origin)) })
			data, _ := closest.tree["data"].(tree)
			maps.Copy(all, data)
		}
	}
	maps.Copy(all, spec.PostBuild.Substitute)
	values := map[string]string{}
	for name, value := range all {
		if value != nil {
			values[name] = fmt.Sprint(value)
		}
	}
	return values
}
