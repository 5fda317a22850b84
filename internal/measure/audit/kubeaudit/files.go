package kubeaudit

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

const renderFirst = "pipe the rendered manifests to -f -"

// repository caches the files that the builds of one path read.
type repository struct {
	files         map[string]parsed
	configMaps    map[string][]manifest // by name
	ownsLocalPath bool
}

// file parses a file once. One that is missing or no regular file is empty.
func (r *repository) file(name string) parsed {
	p, ok := r.files[name]
	if info, err := os.Stat(name); ok || err != nil || !info.Mode().IsRegular() {
		return p
	}
	content, err := readText(name)
	p = parse(name, content, slices.Contains(kustomizationNames, filepath.Base(name)))
	if err != nil {
		p.broken = append(p.broken, err)
	}
	r.files[name] = p
	r.ownsLocalPath = r.ownsLocalPath || mentionsOwnLocalPath(content)
	for _, m := range manifestsOf(p.documents, name) {
		if m.kind() == "ConfigMap" {
			r.configMaps[text(m.tree, "metadata", "name")] = append(r.configMaps[text(m.tree, "metadata", "name")], m)
		}
	}
	return p
}

func readText(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := audit.ReadText(f)
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return string(data), nil
}

func isManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(path.Ext(name))) || slices.Contains(kustomizationNames, name)
}

// ReadPath adds a file, or the YAML and JSON files below a directory, as
// Kustomize and Flux would apply them. A mistake in a file that was named is an
// error. In a directory it is reported as not checked, and the rest is read.
func (inv *Inventory) ReadPath(root string) error {
	root = filepath.Clean(root)
	info, err := os.Stat(root)
	if err != nil {
		return err
	}
	r := &repository{files: map[string]parsed{}, configMaps: map[string][]manifest{}}
	names := []string{root}
	if info.IsDir() {
		inv.readDirectory = true
		if names, err = inv.walk(root); err != nil {
			return err
		}
	} else {
		content, err := readText(root)
		if err != nil {
			return err
		}
		r.files[root] = parse(root, content, true)
		if len(r.files[root].broken) > 0 {
			return r.files[root].broken[0]
		}
		if r.isPatch(root) {
			inv.addPatch(root, r.files[root].documents)
			return nil
		}
	}
	for _, name := range names {
		r.file(name) // Flux's variables can be in any of them
	}
	if err := inv.addBuilds(r, names, !info.IsDir()); err != nil {
		return err
	}
	inv.ownsLocalPath = inv.ownsLocalPath || r.ownsLocalPath
	for _, name := range slices.Sorted(maps.Keys(r.files)) {
		inv.addProblems(name, r.files[name])
	}
	return nil
}

// walk lists the manifests below root, without hidden entries and Helm charts.
func (inv *Inventory) walk(root string) (names []string, err error) {
	err = fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		full := filepath.Join(root, name)
		hidden := name != "." && strings.HasPrefix(path.Base(name), ".")
		switch {
		case err != nil:
			return fmt.Errorf("read %s: %w", root, err)
		case entry.IsDir() && hidden:
			return fs.SkipDir
		case entry.IsDir() && isChart(full):
			inv.releases = append(inv.releases, readChart(full)...)
			return fs.SkipDir
		case !entry.IsDir() && !hidden && isManifestName(path.Base(name)):
			names = append(names, full)
		}
		return nil
	})
	return names, err
}

func (r *repository) newBuild() *build {
	return &build{repository: r, used: map[string]bool{}, active: map[string]bool{}, applied: map[string]bool{}}
}

// isPatch reports whether the kustomization beside a file uses it as a patch.
func (r *repository) isPatch(name string) bool {
	var k kustomization
	content, _ := readText(kustomizationIn(filepath.Dir(name)))
	for _, document := range parse(name, content, false).documents {
		_ = convert(document, &k) // a field that it cannot read names no patch
	}
	for _, p := range k.Patches {
		k.PatchesStrategicMerge = append(k.PatchesStrategicMerge, p.Path)
	}
	return slices.ContainsFunc(k.PatchesStrategicMerge, func(p string) bool { return filepath.Clean(p) == filepath.Base(name) })
}

// addBuilds renders every file as an entry point, and keeps those that no larger
// build includes. A base is thus judged through its overlays, and a patch never alone.
func (inv *Inventory) addBuilds(r *repository, names []string, strict bool) error {
	type result struct {
		*build
		entry   string
		objects []manifest
	}
	var results []result
	for _, name := range names {
		b := r.newBuild()
		objects := b.followFlux(b.render(name))
		if b.rendered > maxRendered {
			return fmt.Errorf("%s includes more than the limit of %d files and objects; look for a base that is included many times, or check one overlay at a time", name, maxRendered)
		}
		for i, m := range objects {
			objects[i] = b.withValueFiles(m)
		}
		results = append(results, result{b, name, objects})
	}
	slices.SortStableFunc(results, func(a, b result) int { return cmp.Compare(len(b.used), len(a.used)) })
	covered := map[string]bool{}
	for _, res := range results {
		if covered[res.entry] {
			continue
		}
		maps.Copy(covered, res.used)
		for _, g := range res.unread {
			if !slices.Contains(inv.gaps, g) {
				inv.gaps = append(inv.gaps, g)
			}
		}
		for _, file := range res.orphans {
			inv.gaps = append(inv.gaps, gap{topic: "Kustomize patches", what: file, why: "it patches a Cluster that is not in the input; " + renderFirst})
		}
		beside := kustomizationIn(filepath.Dir(res.entry))
		unlisted := !strict && len(res.used) == 1 && beside != "" && beside != res.entry && len(manifestsOf(r.file(beside).documents, beside)) == 0
		for _, m := range res.objects {
			m.root, m.unlisted = res.entry, unlisted
			notApplied := beside + " does not list it, so it is not applied"
			if unlisted && m.changesDatabase() {
				m.doubt = notApplied
			}
			if unlisted && m.isDatabasePart() {
				inv.gaps = append(inv.gaps, gap{topic: "unlisted files", what: m.file, why: notApplied + "; name it with -f to check it", database: m.kind() == "Cluster"})
			} else if err := inv.addManifest(m); err != nil && strict {
				return err
			} else if err != nil {
				inv.addBroken(m.file, err, m.kind() == "Cluster")
			}
		}
		for file := range res.used {
			inv.objects += countObjects(r.file(file).documents)
		}
	}
	return nil
}

// countObjects counts the Kubernetes objects of whatever kind.
func countObjects(documents []any) (n int) {
	for _, document := range documents {
		if t, _ := document.(tree); t["apiVersion"] != nil && t["kind"] != nil {
			n++
		}
	}
	return n
}

// Read adds the objects of a YAML or JSON stream. Documents that are not Kubernetes objects are ignored.
func (inv *Inventory) Read(name string, r io.Reader) error {
	content, err := audit.ReadText(r)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	p := parse(name, string(content), true)
	if len(p.broken) > 0 {
		return p.broken[0]
	}
	inv.addProblems(name, p)
	inv.objects += countObjects(p.documents)
	for _, m := range manifestsOf(p.documents, name) {
		m.root = name
		if err := inv.addManifest(m); err != nil {
			return err
		}
	}
	return nil
}

// Empty reports whether no Kubernetes object was read. Helm values count only if they show a database.
func (inv *Inventory) Empty() bool {
	scratch := checker{Inventory: inv, report: audit.NewReport(), topics: new([]string)}
	counts := func(r release) bool { return r.Kind != valuesKind || len(scratch.databasesOf(r)) > 0 }
	return inv.objects == 0 && len(inv.gaps) == 0 && !slices.ContainsFunc(inv.releases, counts)
}

func (inv *Inventory) addProblems(name string, p parsed) {
	for _, err := range p.broken {
		inv.addBroken(name, err, p.database)
	}
	if p.template {
		inv.gaps = append(inv.gaps, gap{topic: "templates", what: name, why: "it is a template; " + renderFirst, file: name, database: p.database})
	}
}

func (inv *Inventory) addBroken(name string, err error, database bool) {
	why := strings.TrimPrefix(err.Error(), name+": ")
	inv.gaps = append(inv.gaps, gap{topic: "invalid manifests", what: name, why: strings.ReplaceAll(why, "\n", " "), file: name, invalid: true, database: database})
}

// manifestsOf returns the objects that can matter. The items of a typed list take their kind from it.
func manifestsOf(documents []any, file string) (objects []manifest) {
	for _, document := range documents {
		t, _ := document.(tree)
		kind, isList := strings.CutSuffix(text(t, "kind"), "List")
		items, _ := t["items"].([]any)
		if m := (manifest{tree: t, origin: origin{file: file}}); !isList && m.matters() {
			m.definition = strings.Join([]string{file, m.kind(), text(t, "metadata", "namespace"), text(t, "metadata", "name")}, "\n")
			objects = append(objects, m)
		}
		for _, helm := range helmObjects(t, file) {
			objects = append(objects, manifest{tree: helm, origin: origin{file: file}})
		}
		for _, item := range items {
			if fields, ok := item.(tree); ok && isList {
				objects = append(objects, manifestsOf([]any{merge(tree{"apiVersion": t["apiVersion"], "kind": kind}, fields)}, file)...)
			}
		}
	}
	return objects
}
