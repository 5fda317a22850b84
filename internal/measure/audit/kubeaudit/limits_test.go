package kubeaudit

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// allocated returns the bytes that fn allocates.
func allocated(fn func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func TestDenseInputIsRefused(t *testing.T) {
	for name, c := range map[string]struct{ content, want string }{
		"flat list":      {strings.Repeat("- a\n", maxMarks), "limit of 1000000 lines and punctuation marks"},
		"flow list":      {"[" + strings.Repeat("a,", maxMarks) + "]", "limit of 1000000 lines and punctuation marks"},
		"one large item": {"items:\n- [" + strings.Repeat("a,", maxMarks) + "]\n", "limit of 1000000 lines and punctuation marks"},
		"items":          {"kind: List\nitems:\n" + strings.Repeat("- a\n", maxMarks), "limit of 200000 documents and items"},
		"documents":      {strings.Repeat("---\n# a comment\n", maxObjects+1), "limit of 200000 documents and items"},
		"blank lines":    {"a: b" + strings.Repeat("\n", maxLines+1), "limit of 8000000 lines"},
		"JSON":           {"[" + strings.Repeat("{},", maxFileSize.Items) + "0]", "limit of 2000000 objects or list entries"},
		"deep keys":      {strings.Repeat(`{"`+strings.Repeat("k", 1000)+`":`, 900) + "1" + strings.Repeat("}", 900), "limit of 8192 bytes"},
		"aliases":        {"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a,", 900) + "]", "limit of 100 times its size"},
	} {
		for _, strict := range []bool{true, false} {
			var p parsed
			used := allocated(func() { p = parse("big.yaml", c.content, strict) })
			if len(p.broken) != 1 || !strings.Contains(p.broken[0].Error(), c.want) || !strings.HasPrefix(p.broken[0].Error(), "big.yaml: ") {
				t.Errorf("%s: got %v, want the %s", name, p.broken, c.want)
			}
			if used > 20*len(c.content) {
				t.Errorf("%s: %d bytes were allocated for %d", name, used, len(c.content))
			}
		}
	}
}

// largeList returns a list of several batches, with its items at an indentation.
func largeList(indent string) string {
	var b strings.Builder
	b.WriteString("---\napiVersion: v1\nitems:\n")
	for i := range 3 * batchSize / 100 {
		item := fmt.Sprintf("- kind: ConfigMap\n  metadata: {name: \"${A}-%d\"}\n\n# a comment\n  data:\n    text: |\n      items:\n      - a\n  list:\n  - b\n", i)
		for line := range strings.Lines(item) {
			b.WriteString(indent + line)
		}
	}
	return b.String() + "kind: List\nmetadata:\n  resourceVersion: \"\"\n"
}

func TestListInBatchesEqualsTheWhole(t *testing.T) {
	for _, indent := range []string{"", "  "} {
		source := largeList(indent)
		want, err := new(usage).parseWhole(source)
		got, listErr := new(usage).parseList(source)
		if err != nil || listErr != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("indent %q: the results differ (%v, %v)", indent, err, listErr)
		}
		source = strings.Replace(source, `-1900"}`, `-1900"]`, 1)
		_, err = new(usage).parseWhole(source)
		_, listErr = new(usage).parseList(source)
		if err == nil || fmt.Sprint(listErr) != err.Error() {
			t.Errorf("indent %q: got %v, want %v", indent, listErr, err)
		}
	}
}

func TestLargeExportIsChecked(t *testing.T) {
	filler := "- {apiVersion: v1, kind: Secret, data: {a: '" + strings.Repeat(",", 1000) + "'}}\n"
	source := "apiVersion: v1\nitems:\n" + strings.Repeat(filler, maxMarks/1000) + "- " + strings.ReplaceAll(plainCluster, "\n", "\n  ") + "\nkind: List\n"
	if r := checkFiles(t, files{"all.yaml": source}, "all.yaml", ""); len(r.Databases) != 1 || !r.AtRisk {
		t.Errorf("the last item was not checked:\n%s", r.Text())
	}
}

func TestBasesThatDoubleAtEachLevel(t *testing.T) {
	content := files{"40/kustomization.yaml": "resources: [all.yaml]", "40/all.yaml": strings.Repeat("---\n", 1000)}
	for level := range 40 {
		content[fmt.Sprintf("%d/kustomization.yaml", level)] = fmt.Sprintf("resources: [../%d, ../%[1]d]", level+1)
	}
	if err := new(Inventory).ReadPath(writeFiles(t, content)); err == nil || !strings.Contains(err.Error(), "limit of 400000 files and objects") {
		t.Errorf("got %v", err)
	}
}

// Memory stands for work here, because every comparison of two objects' origins allocates.
func TestWorkGrowsWithTheInput(t *testing.T) {
	work := func(namespaces int) int {
		var text strings.Builder
		for i := range namespaces {
			own := strings.ReplaceAll(inNamespace(safe, "shop")+"---\n"+soundPostgres, "shop", fmt.Sprint("shop", i))
			text.WriteString("---\n" + strings.ReplaceAll(own, "s3://backups/", fmt.Sprint("s3://backups/", i)))
		}
		var inv Inventory
		if err := inv.Read("all.yaml", strings.NewReader(text.String())); err != nil {
			t.Fatal(err)
		}
		return allocated(func() { Check(&inv, noon).Text() })
	}
	if small, large := work(10), work(100); large > 15*small {
		t.Errorf("ten times the namespaces allocate %d times as much", large/small)
	}
}
