package kubeaudit

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var (
	variable = regexp.MustCompile(`\$\{(\w+)(?::?[=-]([^{}]*))?\}`)
	// unresolved matches what Flux, envsubst, Kustomize or a template engine would replace.
	unresolved = regexp.MustCompile(`\$[{(A-Z]|\{\{`)

	// typedFields are the numbers and flags that the checks read.
	typedFields = []string{"instances", "minSyncReplicas", "maxSyncReplicas", "number", "failoverDelay", "enablePDB", "enablePodAntiAffinity",
		"enabled", "isWALArchiver", "suspend", "replicas", "tolerationSeconds"}
)

func hasVariable(texts ...string) bool {
	return slices.ContainsFunc(texts, func(text string) bool {
		return strings.ContainsAny(text, "${") && unresolved.MatchString(text) // the expression is slow
	})
}

// substitute replaces ${NAME} as Flux does, and leaves a variable without a value or default as it is.
// It removes a number or flag that stays unknown, and returns the paths of those.
func substitute(t tree, values map[string]string) (unknown []string) {
	var walk func(value any, path string) any
	walk = func(value any, path string) any {
		switch v := value.(type) {
		case tree:
			for key, child := range v {
				v[key] = walk(child, path+"."+key)
			}
		case []any:
			for i, child := range v {
				v[i] = walk(child, path)
			}
		case string:
			if !hasVariable(v) {
				return v
			}
			v = expand(v, values)
			if !slices.Contains(typedFields, path[strings.LastIndex(path, ".")+1:]) || strings.Contains(path, ".parameters.") || strings.HasPrefix(path, ".metadata.") {
				return v
			}
			if n, err := strconv.Atoi(v); err == nil {
				return n
			} else if flag, err := strconv.ParseBool(v); err == nil {
				return flag
			}
			unknown = append(unknown, path[1:])
			return nil
		}
		return value
	}
	walk(t, "")
	slices.Sort(unknown)
	return unknown
}

func expand(s string, values map[string]string) string {
	for range 3 { // a default can hold a variable
		s = variable.ReplaceAllStringFunc(s, func(match string) string {
			m := variable.FindStringSubmatch(match)
			if value := values[m[1]]; value != "" {
				return value
			}
			if len(match) > len("${}")+len(m[1]) {
				return strings.Trim(m[2], `"'`)
			}
			return match
		})
	}
	return s
}
