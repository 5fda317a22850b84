package kubeaudit

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
)

// ReadPath adds a file, or the YAML and JSON files below a directory. It
// skips hidden entries and the templates of Helm charts.
func (inv *Inventory) ReadPath(root string) error {
	info, err := os.Stat(root)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return inv.readFile(root)
	}
	return fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		full := filepath.Join(root, name)
		hidden := name != "." && strings.HasPrefix(path.Base(name), ".")
		switch {
		case err != nil:
			return fmt.Errorf("read %s: %w", root, err)
		case entry.IsDir() && hidden:
			return fs.SkipDir
		case entry.IsDir():
			if _, err := os.Stat(filepath.Join(full, "Chart.yaml")); err == nil {
				inv.partial = append(inv.partial, audit.NotChecked{What: "Helm chart " + full, Why: "pipe the output of `helm template` to -f -"})
				return fs.SkipDir
			}
		case !hidden && slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(path.Ext(name))):
			return inv.readFile(full)
		}
		return nil
	})
}

func (inv *Inventory) readFile(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	return inv.Read(name, f)
}

// Read adds the objects of a YAML or JSON stream, parsed as kubectl parses it.
// Documents that are not Kubernetes objects are ignored.
func (inv *Inventory) Read(name string, r io.Reader) error {
	text, err := audit.ReadText(r)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	decoder := yaml.NewYAMLOrJSONDecoder(bytes.NewReader(text), 4096)
	for n := 1; ; n++ {
		var document json.RawMessage
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("%s: document %d: %w; correct it, or render it first if it is a template", name, n, err)
		}
		if err := inv.addJSON(document, object{}); err != nil {
			return fmt.Errorf("%s: document %d: %w", name, n, err)
		}
	}
}

// Empty reports whether no Kubernetes object was read.
func (inv *Inventory) Empty() bool { return inv.objects == 0 }

// addJSON adds an object or a list. The items of a typed list take their kind from it.
func (inv *Inventory) addJSON(data []byte, parent object) error {
	var head struct {
		object
		Items []json.RawMessage
	}
	invalid := json.Unmarshal(data, &head) // matters only for the kinds that are checked
	head.APIVersion = cmp.Or(head.APIVersion, parent.APIVersion)
	head.Kind = cmp.Or(head.Kind, strings.TrimSuffix(parent.Kind, "List"))
	if head.Kind == "" {
		return nil
	}
	if strings.HasSuffix(head.Kind, "List") {
		for _, item := range head.Items {
			if err := inv.addJSON(item, head.object); err != nil {
				return err
			}
		}
		return nil
	}
	inv.objects++
	for _, s := range inv.sources() {
		switch {
		case s.kind != head.Kind:
		case invalid != nil:
			return fmt.Errorf("%s: %w", head.object, explain(invalid))
		case head.APIVersion == "" || head.name() == "" && head.Kind == "Cluster" && inv.wants(s, head.object):
			return fmt.Errorf("a %s lacks apiVersion or metadata.name; add it", head.Kind)
		case inv.wants(s, head.object):
			return s.add(head.object, data)
		}
	}
	return nil
}

func (inv *Inventory) wants(s source, o object) bool {
	group, _ := path.Split(o.APIVersion)
	key, value, _ := strings.Cut(s.label, "=")
	elsewhere := s.scoped && inv.Namespace != "" && o.Metadata.Namespace != "" && o.Metadata.Namespace != inv.Namespace
	return strings.TrimSuffix(group, "/") == s.group && o.Metadata.Labels[key] == value && !elsewhere
}
