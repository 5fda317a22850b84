package pgupgrade

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// report is what pg_upgrade's files say about its failure. They are deleted with the new directory.
type report struct {
	details string   // the lists of offending objects, and the errors in the logs
	objects []string // that could not be restored, with the reasons
}

var dumpLog = regexp.MustCompile(`^pg_upgrade_dump_(\d+)\.log$`)

func (j Job) readReport(work string) (r report) {
	output := filepath.Join(j.New.Path, "pg_upgrade_output.d", "*") // from version 15 on
	_ = j.AsPostgres(func() error {
		for _, pattern := range []string{work + "/*.txt", output + "/*.txt", work + "/*.log", output + "/log/*.log"} {
			paths, _ := filepath.Glob(pattern)
			for _, path := range paths {
				b, _ := os.ReadFile(path)
				r.add(filepath.Base(path), string(b), j.Facts.databaseNames)
			}
		}
		return nil
	})
	return r
}

func (r *report) add(file, text string, databaseNames map[string]string) {
	for line := range strings.Lines(text) {
		if strings.HasSuffix(file, ".txt") || (strings.Contains(line, "ERROR:") || strings.Contains(line, "FATAL:")) && !strings.Contains(r.details, line) {
			r.details += line
		}
	}
	object, reason := failedObject(text)
	if m := dumpLog.FindStringSubmatch(file); m != nil && object != "" {
		object += " in database " + cmp.Or(databaseNames[m[1]], m[1])
	}
	if found := fmt.Sprintf("%s (%s)", object, reason); object != "" && !slices.Contains(r.objects, found) {
		r.objects = append(r.objects, found)
	}
}

var (
	// pg_restore announces each object, and psql echoes each statement about a role. The value of
	// a role's setting may be secret.
	restoring   = regexp.MustCompile(`^pg_restore: creating (.+)$|^((?:ALTER|CREATE) ROLE "(?:[^"]|"")+"(?: SET \S+)?|GRANT .*)`)
	restoreFail = regexp.MustCompile(`^(?:pg_restore: error: could not execute query|psql:.*?:\d+): ERROR:  (.*)$`)
)

// failedObject finds the object at which pg_restore or psql stopped in its log. The reason
// includes the server's detail and hint.
func failedObject(log string) (object, reason string) {
	for line := range strings.Lines(log) {
		line = strings.TrimSpace(line)
		label, text, _ := strings.Cut(line, ":  ")
		if reason != "" {
			if label != "DETAIL" && label != "HINT" {
				break
			}
			reason += ". " + strings.TrimSuffix(text, ".")
		} else if m := restoring.FindStringSubmatch(line); m != nil {
			object = m[1] + m[2]
		} else if m := restoreFail.FindStringSubmatch(line); m != nil {
			reason = m[1]
		}
	}
	if reason == "" {
		return "", ""
	}
	return oneLine(object), oneLine(reason)
}

// unresolved matches the errors of a name that is not on the search_path, with lc_messages = C.
var unresolved = regexp.MustCompile(`(function|relation|type|collation|dictionary|configuration) .* does not exist|operator does not exist`)

// pathAdvice returns the usual fix for a name that the server did not find, or "" for another error.
func pathAdvice(reason string) string {
	if !unresolved.MatchString(reason) {
		return ""
	}
	return "if a function of yours uses that name without its schema, run ALTER FUNCTION ... SET search_path = SCHEMA on that function"
}

// lostDatabases returns the databases that pg_restore created under another name, and then could not
// find. It converts a name from the database's encoding, although the catalog has it in another.
func lostDatabases(details string, databaseNames map[string]string) (names []string) {
	for _, name := range databaseNames {
		if strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) && strings.Contains(details, `database "`+name+`" does not exist`) {
			names = append(names, `"`+name+`"`)
		}
	}
	slices.Sort(names)
	return names
}

// failureText returns pg_upgrade's explanation on one line.
func failureText(output, details string) string {
	var kept []string
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); strings.HasSuffix(line, " ok") {
			kept = nil
		} else if !strings.Contains(line, "pg_upgrade_output.d") && !slices.Contains([]string{"Failure, exiting", "*failure*", "the probable cause of the failure."}, line) {
			kept = append(kept, line)
		}
	}
	return oneLine(strings.Join(append(kept, details), " "))
}

func oneLine(text string) string {
	text = strings.Join(strings.Fields(text), " ")
	return strings.ToValidUTF8(text[:min(len(text), 1500)], "")
}
