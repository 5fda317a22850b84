package released

import (
	"regexp"
	"strings"
)

// Series returns the series and the types in a page of Prometheus metrics, without the samples
// and without the values of the varying labels.
func Series(page string, varying ...string) (series []string) {
	values := regexp.MustCompile(`\b(` + strings.Join(varying, "|") + `)="[^"]*"| \S+$`)
	for line := range strings.SplitSeq(page, "\n") {
		switch {
		case strings.HasPrefix(line, "# TYPE "):
			series = append(series, line)
		case line != "" && line[0] != '#':
			series = append(series, values.ReplaceAllString(line, "$1"))
		}
	}
	return series
}
