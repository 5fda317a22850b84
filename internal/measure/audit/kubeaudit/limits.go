package kubeaudit

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v2"

	"github.com/holdfast-db/holdfast/internal/measure/audit"
	"github.com/holdfast-db/holdfast/internal/text/jsonsize"
)

// These limits bound time and memory. An export of audit.MaxInput bytes from kubectl is within them.
const (
	maxLines   = 8_000_000 // of a file
	maxObjects = 200_000   // documents and items of lists in a file
	// maxMarks applies to what the YAML parser gets at once. It needs up to 600 bytes for a mark.
	maxMarks       = 1_000_000
	maxAliasGrowth = 100            // times the size of a document
	maxRendered    = 2 * maxObjects // files and objects that one build includes
	maxPath        = 8192           // bytes of the keys that lead to a value; the checks build that path for each
	maxBroken      = 20             // invalid documents that are explained in a file
)

var maxFileSize = jsonsize.Size{Values: 5_000_000, Items: 2_000_000}

// limitError refuses an input that is too large.
type limitError struct{ error }

func tooLarge(format string, args ...any) error {
	return limitError{fmt.Errorf(format+"; split it, or export one namespace at a time", args...)}
}

var errTooManyObjects = tooLarge("the file has more than the limit of %d documents and items", maxObjects)

// usage is what the documents of one file have taken of its limits.
type usage struct {
	size     jsonsize.Size
	expanded int // bytes of the documents that have aliases
}

// addJSON accounts for a text before it is decoded.
func (u *usage) addJSON(data []byte) error {
	u.size = u.size.Plus(jsonsize.Of(data))
	if err := u.size.Within(maxFileSize); err != nil {
		return tooLarge("the file has %w", err)
	}
	return nil
}

var (
	anchor = regexp.MustCompile(`&[\w-]`)
	alias  = regexp.MustCompile(`\*[\w-]`)
)

// addYAML accounts for a document before it is converted to JSON, which copies what each alias names.
func (u *usage) addYAML(source []byte) error {
	if !anchor.Match(source) || !alias.Match(source) {
		return nil
	}
	var document any
	if err := yaml.Unmarshal(source, &document); err != nil {
		return err
	}
	size := textSize(document)
	u.expanded += size
	if size > maxAliasGrowth*len(source) || u.expanded > 2*audit.MaxInput {
		return limitError{fmt.Errorf("aliases expand the YAML beyond the limit of %d times its size, or of %d MB; use fewer aliases", maxAliasGrowth, 2*audit.MaxInput>>20)}
	}
	return nil
}

// textSize returns the length of all keys and strings in a value of the YAML parser.
func textSize(value any) (size int) {
	switch v := value.(type) {
	case string:
		return len(v)
	case []any:
		for _, item := range v {
			size += textSize(item)
		}
	case map[any]any:
		for key, child := range v {
			size += textSize(key) + textSize(child)
		}
	}
	return size
}

var errLongPath = limitError{fmt.Errorf("the keys that lead to a value are longer than the limit of %d bytes; check the nesting", maxPath)}

// longestPath returns the length of the longest path of keys in a value. A list counts as one byte.
func longestPath(value any) (n int) {
	switch v := value.(type) {
	case []any:
		for _, item := range v {
			n = max(n, 1+longestPath(item))
		}
	case tree:
		for key, child := range v {
			n = max(n, 1+len(key)+longestPath(child))
		}
	}
	return n
}

// countMarks returns the number of characters that can begin a YAML value. Those in strings count too.
func countMarks(source string) (n int) {
	for _, mark := range []string{"\n", ",", "[", "{", ":", "?", "- ", "-\t"} {
		n += strings.Count(source, mark)
	}
	return n
}

// countItems returns the number of documents, and of the items in those that are lists.
func countItems(documents []any) int {
	n := len(documents)
	for _, document := range documents {
		items, _ := lookup(document, "items").([]any)
		n += countItems(items)
	}
	return n
}

func isLimit(err error) bool {
	_, ok := errors.AsType[limitError](err)
	return ok
}

// maxInNamespace limits the objects that are compared with each other.
const maxInNamespace = 5000

// CheckSize refuses an inventory whose Check would take minutes.
func (inv *Inventory) CheckSize() error {
	counts := map[string]int{}
	for _, c := range inv.clusters.items {
		counts[c.Metadata.Namespace]++
	}
	for _, w := range inv.workloads.items {
		counts[w.Metadata.Namespace]++
	}
	for namespace, n := range counts {
		if n > maxInNamespace {
			return fmt.Errorf("the namespace %q has more than the limit of %d workloads and CloudNativePG clusters; check a part of its files at a time", namespace, maxInNamespace)
		}
	}
	return nil
}
