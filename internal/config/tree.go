package config

import (
	"encoding/base64"
	"errors"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// These limits bound time and memory. The parser keeps the full path of every
// value, so its cost is the product of the first three.
const (
	maxTokens    = 50_000
	maxDepth     = 16
	maxKeyLength = 200
	maxExpanded  = 4 << 20 // bytes with all aliases expanded
	valueCost    = 32      // what a value counts toward maxExpanded besides its text
)

type valueKind int

const (
	nullValue valueKind = iota
	scalarValue
	listValue
	mapValue
)

// value is a YAML node with aliases and merge keys resolved. A scalar keeps the
// text that was typed: the field it is decoded into decides what it means.
type value struct {
	kind    valueKind
	pos     position
	text    string
	quoted  bool
	items   []*value
	entries []entry
	size    int // counted toward maxExpanded
}

type entry struct {
	key, value *value
	inherited  bool // merged in with <<
}

func positionOf(tk *token.Token) position {
	if tk == nil || tk.Position == nil {
		return position{}
	}
	return position{tk.Position.Line, tk.Position.Column}
}

// parseTree returns the only document of text, or nil if there is none.
func parseTree(text string) (root *value, err error) {
	defer func() {
		if recover() != nil { // the parser panics on some malformed tags and aliases
			err = errors.New("invalid YAML: put values that start with *, & or ! in quotes")
		}
	}()
	tokens := lexer.Tokenize(text)
	if err := checkLimits(tokens); err != nil {
		return nil, err
	}
	file, err := parser.Parse(tokens, 0, parser.AllowDuplicateMapKey()) // mapping reports duplicates
	if e, ok := errors.AsType[yaml.Error](err); ok {
		return nil, positionOf(e.GetToken()).errorf("invalid YAML: %s; check the indentation, quotes and brackets of this line and its neighbors", clip(e.GetMessage()))
	} else if err != nil {
		return nil, err
	}
	for _, doc := range file.Docs {
		if doc.Body == nil || doc.Body.Type() == ast.DirectiveType {
			continue
		}
		if root != nil {
			return nil, positionOf(doc.Start).errorf("more than one YAML document; remove the --- line or split the file")
		}
		if root, err = (anchors{}).resolve(doc.Body); err != nil {
			return nil, err
		}
	}
	return root, nil
}

// checkLimits refuses input that would be too expensive to parse.
func checkLimits(tokens token.Tokens) error {
	var count, brackets int
	var indents []int // columns of the enclosing block collections
	enter := func(column int) {
		for len(indents) > 0 && indents[len(indents)-1] >= column {
			indents = indents[:len(indents)-1]
		}
		indents = append(indents, column)
	}
	previous := &token.Token{}
	for _, tk := range tokens {
		pos := positionOf(tk)
		switch tk.Type {
		case token.CommentType:
			continue
		case token.SequenceStartType, token.MappingStartType:
			brackets++
		case token.SequenceEndType, token.MappingEndType:
			brackets = max(brackets-1, 0)
		case token.SequenceEntryType, token.MappingKeyType:
			enter(pos.column)
		case token.MappingValueType:
			if len(previous.Value) > maxKeyLength {
				return pos.errorf("a key is longer than %d bytes; put text that contains a colon in quotes", maxKeyLength)
			}
			if brackets == 0 {
				enter(positionOf(previous).column)
			}
		}
		if brackets+len(indents) > maxDepth {
			return pos.errorf("nested more than %d levels deep; check the brackets and the indentation", maxDepth)
		}
		count++
		if count > maxTokens {
			return pos.errorf("more than %d keys, values and punctuation marks; shorten the file", maxTokens)
		}
		previous = tk
	}
	return nil
}

// anchors holds the anchors seen so far. An anchor is added once its value is
// complete, so aliases cannot form a cycle.
type anchors map[string]*value

func (a anchors) resolve(node ast.Node) (*value, error) {
	v := &value{pos: positionOf(node.GetToken()), size: valueCost}
	switch n := node.(type) {
	case *ast.AnchorNode:
		v, err := a.resolve(n.Value)
		a[n.Name.GetToken().Value] = v
		return v, err
	case *ast.AliasNode:
		name := n.Value.GetToken().Value
		if a[name] == nil {
			return nil, v.pos.errorf("the alias *%s has no anchor above it; define &%[1]s first, or put the value in quotes", clip(name))
		}
		return a[name], nil
	case *ast.TagNode:
		return a.tagged(n)
	case *ast.MappingKeyNode:
		return a.resolve(n.Value)
	case *ast.MappingNode:
		return v, a.mapping(v, n.Values)
	case *ast.SequenceNode:
		return v, a.list(v, n.Values)
	case *ast.NullNode:
	case *ast.LiteralNode:
		v.kind, v.text, v.quoted = scalarValue, n.Value.Value, true
	case ast.ScalarNode:
		tk := n.GetToken()
		v.kind, v.text = scalarValue, tk.Value
		v.quoted = tk.Type == token.SingleQuoteType || tk.Type == token.DoubleQuoteType
		if typed := strings.Trim(tk.Origin, " \t\n"); !v.quoted && strings.ReplaceAll(typed, "\t", "") == v.text {
			v.text = typed // the lexer drops tabs, which separate the columns of pg_hba.conf
		}
	default:
		return nil, v.pos.errorf("invalid YAML: expected a value, a list or `key: value`")
	}
	return v, v.grow(len(v.text))
}

func (v *value) grow(size int) error {
	v.size += size
	if v.size > maxExpanded {
		return v.pos.errorf("aliases expand the file to more than 4 MB; use fewer aliases")
	}
	return nil
}

func (a anchors) tagged(n *ast.TagNode) (*value, error) {
	inner, err := a.resolve(n.Value)
	if err != nil {
		return nil, err
	}
	v := *inner
	switch n.Start.Value {
	case "!!int", "!!float", "!!bool", "!!seq", "!!map":
	case "!!str", "!":
		v.quoted = true
	case "!!null":
		v = value{pos: v.pos, size: valueCost}
	case "!!binary":
		text, err := base64.StdEncoding.DecodeString(v.text)
		if err != nil {
			return nil, v.pos.errorf("the value is not base64; remove !!binary")
		}
		v.text, v.quoted = string(text), true
	default:
		return nil, positionOf(n.Start).errorf("the YAML tag %s is not supported; remove it, or put the value in quotes", clip(n.Start.Value))
	}
	return &v, nil
}

func (a anchors) list(v *value, nodes []ast.Node) error {
	v.kind = listValue
	for _, n := range nodes {
		item, err := a.resolve(n)
		if err != nil {
			return err
		}
		if err := v.grow(item.size); err != nil {
			return err
		}
		v.items = append(v.items, item)
	}
	return nil
}

func (a anchors) mapping(v *value, pairs []*ast.MappingValueNode) error {
	v.kind = mapValue
	if len(pairs) > 0 {
		v.pos = positionOf(pairs[0].Key.GetToken())
	}
	seen := map[string]*value{}
	var bases []*value
	for _, pair := range pairs {
		key, err := a.resolve(pair.Key)
		if err != nil {
			return err
		}
		val, err := a.resolve(pair.Value)
		if err != nil {
			return err
		}
		if err := v.grow(key.size + val.size); err != nil {
			return err
		}
		if earlier := seen[key.text]; earlier != nil {
			return key.pos.errorf("duplicate key %q, first set on line %d; remove one of them", key.text, earlier.pos.line)
		}
		seen[key.text] = key
		switch {
		case !pair.Key.IsMergeKey():
			v.entries = append(v.entries, entry{key: key, value: val})
		case val.kind == listValue:
			bases = val.items
		default:
			bases = []*value{val}
		}
	}
	// A mapping's own keys override merged ones, and earlier bases override later ones.
	for _, base := range bases {
		if base.kind != mapValue {
			return base.pos.errorf("<< merges only `key: value` pairs; put the anchor on a mapping")
		}
		for _, e := range base.entries {
			if seen[e.key.text] == nil {
				seen[e.key.text] = e.key
				e.inherited = true
				v.entries = append(v.entries, e)
			}
		}
	}
	return nil
}
