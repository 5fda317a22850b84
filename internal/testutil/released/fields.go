package released

import (
	"cmp"
	"encoding"
	"reflect"
	"strings"
)

// Schema lists the JSON fields of Go types.
type Schema struct {
	Tag      string   // the struct tag that names the fields; default "json"
	Fields   []string // "path kind" of each value
	Untagged []string // fields whose JSON name would change with their Go name
}

// Add lists the fields of t under the name root.
func (s *Schema) Add(root string, t reflect.Type) {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		s.Add(root, t.Elem())
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		s.Fields = append(s.Fields, root+" string")
	case kind == reflect.Slice || kind == reflect.Array:
		s.Add(root+"[]", t.Elem())
	case kind == reflect.Map:
		s.Add(root+"{}", t.Elem())
	case kind == reflect.Struct:
		for f := range t.Fields() {
			s.addField(root, f)
		}
	default:
		s.Fields = append(s.Fields, root+" "+kind.String())
	}
}

func (s *Schema) addField(root string, f reflect.StructField) {
	name, _, _ := strings.Cut(f.Tag.Get(cmp.Or(s.Tag, "json")), ",")
	switch {
	case f.Anonymous && name == "":
		s.Add(root, f.Type)
	case f.IsExported() && name != "-":
		if name == "" {
			s.Untagged = append(s.Untagged, root+"."+f.Name)
		}
		s.Add(root+"."+cmp.Or(name, f.Name), f.Type)
	}
}

// Values lists string constants under a name, as lines for Keeps.
func Values[T ~string](name string, values ...T) (lines []string) {
	for _, v := range values {
		lines = append(lines, name+"="+string(v))
	}
	return lines
}
