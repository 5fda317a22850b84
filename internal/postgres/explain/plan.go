package explain

import (
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
)

// A Plan has names and estimates, and no values.
type Plan struct {
	// Generic says that it was made without the values of the parameters.
	Generic bool
	Root    Node
}

// A Node is one step of a plan.
type Node struct {
	Type            string // such as "Seq Scan"
	Schema, Table   string
	Alias           string // by which a Column names the table
	Index           string
	Rows, TotalCost float64 // estimates
	// Filter is checked for each row that the step reads, and IndexCond is answered by its index.
	Filter, IndexCond []Condition
	// Joins has the pairs of columns that a join compares for equality.
	Joins    [][2]Column
	JoinType string // such as "Inner" or "Left"
	SortKeys []SortKey
	Children []Node
}

// A Column belongs to the step with that Alias.
type Column struct{ Alias, Name string }

// A Condition is one of those that are joined by AND.
type Condition struct {
	Column   string
	Function string // of that column alone, such as "lower"
	// Operator compares the column, on its left, with something that is not from its row: "=", "<", "= ANY", "~~",
	// "IS NULL" and so on. It is "" if the column is part of any other expression.
	Operator string
}

// A SortKey has no Column if it is an expression.
type SortKey struct {
	Column
	Descending bool
}

// All returns the step and those below it, parents first.
func (n Node) All() []Node {
	all := []Node{n}
	for _, child := range n.Children {
		all = append(all, child.All()...)
	}
	return all
}

// printed is a step in EXPLAIN's JSON. Its conditions have values.
type printed struct {
	Type       string    `json:"Node Type"`
	Schema     string    `json:"Schema"`
	Table      string    `json:"Relation Name"`
	Alias      string    `json:"Alias"`
	Index      string    `json:"Index Name"`
	Rows       float64   `json:"Plan Rows"`
	TotalCost  float64   `json:"Total Cost"`
	Filter     string    `json:"Filter"`
	IndexCond  string    `json:"Index Cond"`
	Recheck    string    `json:"Recheck Cond"`
	HashCond   string    `json:"Hash Cond"`
	MergeCond  string    `json:"Merge Cond"`
	JoinFilter string    `json:"Join Filter"`
	JoinType   string    `json:"Join Type"`
	SortKeys   []string  `json:"Sort Key"`
	Children   []printed `json:"Plans"`
}

func parse(output []byte) (Node, error) {
	var plans []struct{ Plan printed }
	if err := json.Unmarshal(output, &plans); err != nil || len(plans) == 0 {
		return Node{}, errors.New("the server's answer is no plan") // the error could quote a value
	}
	return plans[0].Plan.node(), nil
}

const (
	identifier = `(?:"(?:[^"]|"")*"|[a-z_][a-z0-9_$]*)`
	qualified  = `(` + identifier + `)\.(` + identifier + `)`
	cast       = `::(?:[a-z_" .]+(?:\([\d,]+\))?(?:\[\])?)`
)

var (
	// quoted matches a name in quotes too, so that an apostrophe in it begins no string.
	quoted   = regexp.MustCompile(`"(?:[^"]|"")*"|'(?:[^']|'')*(?:'|$)`)
	anyName  = regexp.MustCompile(qualified)
	castName = regexp.MustCompile(`^\(` + qualified + `\)` + cast + `$`)
	bareName = regexp.MustCompile(`^` + qualified + `$`)
	call     = regexp.MustCompile(`^([a-z_]+)\((.*)\)$`)
	operator = regexp.MustCompile(`^ (= ANY|[-+*/<>=~!@#%^&|?]+) |^ (IS NULL|IS NOT NULL)$`)
	sortKey  = regexp.MustCompile(`^` + qualified + `( DESC)?$`)
	mirrored = map[string]string{"=": "=", "<>": "<>", "<": ">", ">": "<", "<=": ">=", ">=": "<="}
)

func (p printed) node() Node {
	n := Node{Type: p.Type, Schema: p.Schema, Table: p.Table, Alias: p.Alias, Index: p.Index, Rows: p.Rows, TotalCost: p.TotalCost,
		Filter: conditions(p.Filter, p.Alias), IndexCond: conditions(p.IndexCond+p.Recheck, p.Alias)}
	n.JoinType = p.JoinType
	for _, term := range slices.Concat(terms(p.HashCond), terms(p.MergeCond), terms(p.JoinFilter)) {
		left, op, right := comparison(term)
		x, y := columnOf(left), columnOf(right)
		if op == "=" && x.Name != "" && y.Name != "" {
			n.Joins = append(n.Joins, [2]Column{x, y})
		}
	}
	for _, key := range p.SortKeys {
		var k SortKey
		if m := sortKey.FindStringSubmatch(key); m != nil {
			k = SortKey{Column{unquote(m[1]), unquote(m[2])}, m[3] != ""}
		}
		n.SortKeys = append(n.SortKeys, k)
	}
	for _, child := range p.Children {
		n.Children = append(n.Children, child.node())
	}
	return n
}

// conditions returns what an expression asks of the columns of one table.
func conditions(expression, alias string) (all []Condition) {
	for _, term := range terms(expression) {
		left, op, right := comparison(term)
		if len(columnsIn(left, alias)) == 0 {
			left, op, right = right, mirrored[op], left
		}
		function := ""
		if m := call.FindStringSubmatch(left); m != nil {
			function, left = m[1], m[2]
		}
		if c := columnOf(left); op != "" && c.Name != "" && c.Alias == alias && len(columnsIn(right, alias)) == 0 {
			all = append(all, Condition{c.Name, function, op})
			continue
		}
		for _, name := range columnsIn(term, alias) {
			all = append(all, Condition{Column: name})
		}
	}
	return all
}

// terms empties the strings of an expression, and splits it at its outermost ANDs.
func terms(expression string) (all []string) {
	if expression == "" {
		return nil
	}
	expression = unwrap(quoted.ReplaceAllStringFunc(expression, func(s string) string {
		if s[0] == '\'' {
			return "''"
		}
		return s
	}))
	begin := 0
	for _, at := range outermost(expression) {
		if at >= begin && strings.HasPrefix(expression[at:], " AND ") {
			all, begin = append(all, unwrap(expression[begin:at])), at+len(" AND ")
		}
	}
	return append(all, unwrap(expression[begin:]))
}

// comparison splits a term at its outermost operator, which is "" if it has none.
func comparison(term string) (left, op, right string) {
	for _, at := range outermost(term) {
		if term[at] != ' ' {
			continue
		}
		if m := operator.FindStringSubmatch(term[at:]); m != nil {
			return term[:at], m[1] + m[2], term[at+len(m[0]):]
		}
	}
	return term, "", ""
}

// outermost returns the offsets that are outside parentheses and quoted names.
func outermost(s string) (offsets []int) {
	depth, inName := 0, false
	for i := range len(s) {
		switch {
		case s[i] == '"':
			inName = !inName
		case inName:
		case s[i] == '(':
			depth++
		case s[i] == ')':
			depth--
		case depth == 0:
			offsets = append(offsets, i)
		}
	}
	return offsets
}

// unwrap removes the parentheses around a whole expression.
func unwrap(s string) string {
	if len(s) >= 2 && s[0] == '(' && s[len(s)-1] == ')' && len(outermost(s)) == 0 {
		return s[1 : len(s)-1]
	}
	return s
}

// columnOf returns the zero Column for an operand that is more than a column, or a varchar column as text.
func columnOf(operand string) Column {
	m := bareName.FindStringSubmatch(operand)
	if m == nil && strings.HasSuffix(operand, "::text") {
		m = castName.FindStringSubmatch(operand)
	}
	if m == nil {
		return Column{}
	}
	return Column{unquote(m[1]), unquote(m[2])}
}

func columnsIn(expression, alias string) (names []string) {
	for _, m := range anyName.FindAllStringSubmatch(expression, -1) {
		if name := unquote(m[2]); unquote(m[1]) == alias && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

func unquote(name string) string {
	if inner, isQuoted := strings.CutPrefix(name, `"`); isQuoted {
		return strings.ReplaceAll(inner[:len(inner)-1], `""`, `"`)
	}
	return name
}
