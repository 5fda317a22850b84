package pool

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// catalog lists the code in a database that can leave state in a session. It is read-only.
type catalog struct {
	stateful map[string]bool // functions and views, by keyOf; true if they taint, see hints
	anywhere bool            // some runs without being named, as a trigger does
	names    []string        // the custom settings that it names, or that any code reads
}

func (c *catalog) isEmpty() bool { return len(c.stateful) == 0 && !c.anywhere }

// definition is a piece of code in the catalog.
type definition struct {
	name      string // by which a statement runs it; empty if it needs none
	arguments string
	body      string // its text, or the name of something that it uses
}

// sessionFunctions are the built-in functions that leave state or read a setting.
var sessionFunctions = append([]string{"current_setting", "set_config", "setseed",
	"pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared"}, runsSQL...)

// builtinSQL has a pattern for a call of one of the sessionFunctions in a stored expression.
var builtinSQL = `builtin AS (SELECT ':funcid (' || pg_catalog.string_agg(oid::pg_catalog.text, '|') || ') ' AS call FROM pg_catalog.pg_proc
	WHERE proname = ANY ('{` + strings.Join(sessionFunctions, ",") + `}'))`

// catalogSQL lists the definitions: functions, what uses a function or a view, and the rules that
// call one of the sessionFunctions. A body that cannot be read counts as dynamic SQL.
// Of the functions in C, only volatile ones and isn_weak change anything, and those of some common libraries do not.
var catalogSQL = `WITH functions AS (SELECT p.oid AS id, proname, prosrc, probin, provolatile, prorettype, lanname IN ('c', 'internal') AS compiled, lanname IN ('sql', 'plpgsql') AS readable
	FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = prolang WHERE p.oid >= 16384),
rules AS (SELECT r.oid, ev_class, ev_action, ev_qual, CASE WHEN relkind = 'v' THEN relname ELSE '' END AS name
	FROM pg_catalog.pg_rewrite r JOIN pg_catalog.pg_class c ON c.oid = ev_class WHERE r.oid >= 16384 AND relkind <> 'm'),
used AS (SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass AS class, id, proname AS name, compiled FROM functions
	UNION ALL SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, ev_class, name, false FROM rules WHERE name <> ''),
` + builtinSQL + `
SELECT ` + hexOf("name") + `, ` + hexOf("arguments") + `, ` + hexOf("body") + ` FROM (
	SELECT CASE WHEN NOT compiled AND prorettype = 'pg_catalog.trigger'::pg_catalog.regtype THEN '' ELSE proname END::pg_catalog.text,
		pg_catalog.pg_get_function_arguments(id), CASE WHEN compiled THEN 'EXECUTE' WHEN NOT readable THEN 'EXECUTE ' || prosrc
		WHEN prosrc = '' THEN pg_catalog.substring(pg_catalog.pg_get_functiondef(id), E'\n(?:BEGIN ATOMIC|RETURN) ?.*') ELSE prosrc END
	FROM functions WHERE NOT compiled OR proname = 'isn_weak' OR provolatile = 'v' AND COALESCE(probin, '') !~ '/(uuid-ossp|pgcrypto|pg_uuidv7|moddatetime|insert_username|autoinc|lo)$'
	UNION SELECT COALESCE(r.name, f.proname, ''), '', u.name FROM used u
		JOIN pg_catalog.pg_depend ON refclassid = class AND refobjid = u.id AND deptype = 'n'
		LEFT JOIN rules r ON classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass AND r.oid = objid
		LEFT JOIN functions f ON classid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND f.id = objid
		WHERE CASE WHEN classid = 'pg_catalog.pg_rewrite'::pg_catalog.regclass THEN r.oid IS NOT NULL
			ELSE NOT u.compiled OR classid::pg_catalog.regclass::pg_catalog.text ~ 'pg_(proc|attrdef|trigger|event_trigger|policy|constraint|operator|cast)$' END
	UNION SELECT name, '', pg_catalog.pg_get_ruledef(oid) FROM rules, builtin WHERE pg_catalog.concat(ev_action, ev_qual) ~ call
) d (name, arguments, body)`

var (
	// updateSet matches the SET of an UPDATE, or a comment that could end like one.
	updateSet   = regexp.MustCompile(`(?i)--.*|\bfor\s+update|\bupdate\s+(?:only\s+)?(?:[\w$."]+\s+(?:as\s+)?(?:[\w$"]+\s+)??)??set\b`)
	stateWord   = regexp.MustCompile(`(?i)\b(?:execute|listen|unlisten|reset|discard|prepare|deallocate|with\s+hold|load\s*'|create)(?:\b|$)`)
	setByName   = regexp.MustCompile(`(?i)set_config\s*\(\s*(\w+)\s*,`)
	readName    = regexp.MustCompile(`(?i)current_setting\s*\(\s*'+([\w$]+\.[\w$.]+)`)
	settingName = regexp.MustCompile(`(?i)(?:\bset\s+(?:session\s+)?|'|\$\w*\$)("?[a-z_][\w$]*"?(?:\."?[a-z_][\w$]*"?)+)`)
)

// judge returns what a definition's own text can do. A function has no command tags, so each SET
// counts that is not an UPDATE's.
func (d definition) judge() (stateful, taints bool) {
	body := updateSet.ReplaceAllStringFunc(d.body, func(match string) string {
		if strings.HasPrefix(match, "--") { // it may be inside a string, with code behind it
			return match
		}
		return ""
	})
	body = setByName.ReplaceAllStringFunc(body, func(call string) string { // the caller's statement has such a name
		if slices.Contains(strings.Fields(strings.ToLower(d.arguments)), strings.ToLower(setByName.FindStringSubmatch(call)[1])) {
			return "set_config($1,"
		}
		return call
	})
	h := scan([]byte(d.arguments+"; "+body), &catalog{})
	return h.sets || h.changes || h.taints || stateWord.MatchString(body), h.taints
}

// keyOf returns the word by which scan finds a name. It is empty if some client_encoding would hide that.
func keyOf(name string) string {
	word, _ := nextWord([]byte(strings.ReplaceAll(name, ".", " ")))
	if slices.ContainsFunc(word, func(c byte) bool { return c >= 0x80 }) {
		return ""
	}
	return string(bytes.ToLower(word))
}

// newCatalog finds the definitions that leave state, by themselves or through others.
func newCatalog(definitions []definition) *catalog {
	c := &catalog{stateful: map[string]bool{}}
	users, found, names := map[string][]int{}, []int{}, map[string]bool{}
	for i, d := range definitions {
		for _, m := range readName.FindAllStringSubmatch(d.body, -1) {
			names[strings.ToLower(m[1])] = true
		}
		if stateful, taints := d.judge(); stateful {
			c.stateful[keyOf(d.name)], found = c.stateful[keyOf(d.name)] || taints, append(found, i)
		}
		text := []byte(strings.ReplaceAll(d.arguments+" "+d.body, ".", " "))
		for word, rest := nextWord(text); len(word) > 0; word, rest = nextWord(rest) {
			key := string(bytes.ToLower(word))
			if list := users[key]; len(list) == 0 || list[len(list)-1] != i {
				users[key] = append(list, i)
			}
		}
	}
	seen, followed := map[int]bool{}, map[string]bool{} // the latter says whether the name tainted then
	for ; len(found) > 0; found = found[1:] {
		d := definitions[found[0]]
		for _, m := range settingName.FindAllStringSubmatch(d.arguments+" "+d.body, -1) {
			names[strings.ToLower(strings.ReplaceAll(m[1], `"`, ""))] = true
		}
		name := keyOf(d.name)
		taints := c.stateful[name]
		if tainted, ok := followed[name]; ok && tainted == taints { // each tenant's schema may have that name
			continue
		}
		followed[name] = taints
		for _, i := range users[name] {
			if key := keyOf(definitions[i].name); !seen[i] || taints && !c.stateful[key] {
				c.stateful[key], seen[i], found = c.stateful[key] || taints, true, append(found, i)
			}
		}
	}
	_, c.anywhere = c.stateful[""]
	delete(c.stateful, "")
	c.names = slices.Sorted(maps.Keys(names))
	return c
}

// find reports whether a word of a statement names stateful code, and whether that taints.
func (c *catalog) find(word []byte) (found, taints bool) {
	var lower [63]byte // longer names are cut
	for part := range bytes.SplitSeq(word, []byte(".")) {
		n := copy(lower[:], part)
		for i, letter := range lower[:n] {
			if letter >= 'A' && letter <= 'Z' {
				lower[i] = letter | 0x20
			}
		}
		t, ok := c.stateful[string(lower[:n])]
		found, taints = found || ok, taints || t
	}
	return found, taints
}
