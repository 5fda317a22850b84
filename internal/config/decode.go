package config

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// decodeFile decodes a YAML file into the struct that dst points to. ifEmpty is
// the message for a file without content.
//
// A field's `yaml` tag names its key. Its `config` tag lists options, which
// apply to each element if the field is a list:
//
//	keyword                 a string that is read in any case and stored in lower case
//	duration                a string that is stored in a form time.ParseDuration reads
//	url                     a struct for which a single value sets the field URL
//	seconds, ms, MB, bytes  the unit of a number; the file may give another unit
func decodeFile[T any](name string, data []byte, dst *T, ifEmpty string) (*source, error) {
	text, err := fileText(name, data)
	if err != nil {
		return nil, err
	}
	src := &source{name: name, lines: strings.Split(text, "\n"), values: map[string]*value{}}
	src.hideSecrets()
	const maxTabs = 500 // the lexer takes quadratic time for tabs in quotes
	if i := slices.IndexFunc(src.lines, func(l string) bool { return strings.Count(l, "\t") > maxTabs }); i >= 0 {
		return nil, src.locate(position{i + 1, 1}.errorf("more than %d tabs in one line; remove them", maxTabs))
	}
	root, err := parseTree(text)
	if err != nil {
		return nil, src.locate(src.explain(err))
	}
	if root == nil {
		return nil, fmt.Errorf("%s: %s", name, ifEmpty)
	}
	if err := src.decode("", root, reflect.ValueOf(dst).Elem(), nil); err != nil {
		return nil, src.locate(err)
	}
	return src, nil
}

func (src *source) decode(path string, v *value, dst reflect.Value, options []string) error {
	src.values[path] = v
	if v.kind == nullValue {
		return nil
	}
	switch dst.Kind() {
	case reflect.Pointer:
		dst.Set(reflect.New(dst.Type().Elem()))
		return src.decode(path, v, dst.Elem(), options)
	case reflect.Slice:
		return src.decodeList(path, v, dst, options)
	case reflect.Struct, reflect.Map:
		if v.kind == scalarValue && slices.Contains(options, "url") {
			return src.decode(join(path, "url"), v, dst.FieldByName("URL"), nil)
		}
		if v.kind != mapValue {
			return src.explain(at(path, v.pos.errorf("expected `key: value` pairs%s", keysHint(dst.Type()))))
		}
		return src.decodeEntries(path, v, dst)
	}
	if v.kind != scalarValue {
		return src.explain(at(path, v.pos.errorf("expected a single value; put text with brackets or colons in quotes")))
	}
	return at(path, decodeScalar(v, dst, options))
}

// decodeList also takes a single value as a list of one.
func (src *source) decodeList(path string, v *value, dst reflect.Value, options []string) error {
	items := v.items
	if v.kind != listValue {
		items = []*value{v}
	}
	dst.Set(reflect.MakeSlice(dst.Type(), len(items), len(items)))
	for i, it := range items {
		if it.kind == nullValue {
			return at(item(path, i), it.pos.errorf("empty list entry; give it a value or remove it"))
		}
		err := src.decode(item(path, i), it, dst.Index(i), options)
		if err != nil && strings.Contains(v.text, ",") {
			return at(path, fmt.Errorf("put a list in brackets, such as [%s]; decimals take a point", clip(v.text)))
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (src *source) decodeEntries(path string, v *value, dst reflect.Value) error {
	if dst.Kind() == reflect.Map {
		dst.Set(reflect.MakeMap(dst.Type()))
	}
	for _, e := range v.entries {
		key := e.key.text
		if _, err := pastedCharacter(key); err != nil {
			return fieldError{pos: e.key.pos, err: err}
		}
		if dst.Kind() == reflect.Map {
			elem := reflect.New(dst.Type().Elem()).Elem()
			if err := src.decode(join(path, key), e.value, elem, nil); err != nil {
				return err
			}
			dst.SetMapIndex(reflect.ValueOf(key), elem)
			continue
		}
		fields := reflect.VisibleFields(dst.Type())
		i := slices.IndexFunc(fields, func(f reflect.StructField) bool { return keyOf(f) == key })
		if i < 0 || key == "" {
			return at(path, e.key.pos.errorf("unknown key %q%s", key, keysHint(dst.Type())))
		}
		options := strings.Split(fields[i].Tag.Get("config"), ",")
		if err := src.decode(join(path, key), e.value, dst.FieldByIndex(fields[i].Index), options); err != nil {
			return err
		}
	}
	return nil
}

// keyOf returns a field's YAML key, or "" if a file cannot set the field.
func keyOf(f reflect.StructField) string {
	key, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
	return strings.TrimPrefix(key, "-")
}

func keysHint(t reflect.Type) string {
	if t.Kind() != reflect.Struct {
		return ", indented and without dashes"
	}
	var keys []string
	for _, f := range reflect.VisibleFields(t) {
		if key := keyOf(f); key != "" {
			keys = append(keys, key)
		}
	}
	return "; the keys at this level are " + strings.Join(keys, ", ")
}

func decodeScalar(v *value, dst reflect.Value, options []string) error {
	if strings.ContainsRune(v.text, utf8.RuneError) {
		return errors.New("the value is not valid UTF-8; save the file as UTF-8")
	}
	// An invisible character around a value, or before a comment, was meant as a space.
	if bare, _, _ := strings.Cut(v.text, "#"); !v.quoted && strings.TrimFunc(bare, isInvisible) != bare {
		_, err := pastedCharacter(bare)
		return err
	}
	switch {
	case dst.Kind() == reflect.String:
		text, err := canonicalText(v.text, options)
		dst.SetString(text)
		return err
	case dst.Kind() == reflect.Bool:
		b, err := parseBool(v.text)
		dst.SetBool(b)
		return err
	case dst.CanInt(), dst.CanFloat():
		return decodeNumber(v, dst, options)
	}
	panic("config: cannot decode a field of type " + dst.Type().String())
}

func canonicalText(text string, options []string) (string, error) {
	if slices.Contains(options, "keyword") {
		return strings.ToLower(text), nil
	}
	if slices.Contains(options, "duration") && text != "" {
		if _, err := time.ParseDuration(text); err != nil {
			d, err := ParseDuration(text)
			return d.String(), err
		}
	}
	return text, nil
}

func decodeNumber(v *value, dst reflect.Value, options []string) error {
	if octalLooking.MatchString(v.text) && !v.quoted {
		return fmt.Errorf("%s could be octal or decimal; remove the leading zero", clip(v.text))
	}
	n, unit, err := parseQuantity(strings.TrimSpace(v.text), options)
	switch {
	case err != nil:
		return err
	case dst.CanFloat():
		dst.SetFloat(n)
	case n != math.Trunc(n) && unit != "":
		return fmt.Errorf("%s is not a whole number of %s; round it", clip(v.text), unit)
	case n != math.Trunc(n):
		return fmt.Errorf("%s is not a whole number; use %.0f or %.0f", clip(v.text), math.Floor(n), math.Ceil(n))
	case math.Abs(n) >= 1<<53 || dst.OverflowInt(int64(n)):
		return fmt.Errorf("%s is out of range; use a smaller number", clip(v.text))
	default:
		dst.SetInt(int64(n))
	}
	return nil
}
