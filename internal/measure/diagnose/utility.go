package diagnose

import (
	"regexp"
	"strings"
)

// A utility statement takes a bare or double-quoted word as a value, as in SET app.user = alice, so
// removing its literals is not enough.

const namePattern = `(?:"[^"]*(?:"|$)|[\w[:^ascii:]][\w$[:^ascii:]]*)+`

// sqlToken matches what stands for a literal, a name with its qualifiers, or one other character.
var sqlToken = regexp.MustCompile(`(?i)[benx]?'…'|…|\$\d+|(` + namePattern + `(?:\.` + namePattern + `)*)|\S`)

func wordSet(words string) map[string]bool {
	set := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		set[word] = true
	}
	return set
}

var (
	// plainCommands take values only as literals. The last ones begin what Postgres itself shows.
	plainCommands = wordSet(`SELECT INSERT UPDATE DELETE MERGE WITH VALUES TABLE ( EXPLAIN PREPARE EXECUTE DEALLOCATE DECLARE FETCH MOVE CLOSE CALL DO
		BEGIN START COMMIT END ROLLBACK ABORT SAVEPOINT RELEASE LOCK TRUNCATE DROP GRANT REVOKE REASSIGN COMMENT SHOW RESET DISCARD
		VACUUM ANALYZE ANALYSE REINDEX REFRESH CLUSTER REPACK CHECKPOINT
		START_REPLICATION BASE_BACKUP IDENTIFY_SYSTEM CREATE_REPLICATION_SLOT AUTOVACUUM <`)
	// definedObjects take a word as a value only after an equals sign.
	definedObjects = wordSet(`TABLE INDEX VIEW SEQUENCE TYPE DOMAIN POLICY STATISTICS`)
	// definingKeywords come just before one of those.
	definingKeywords = wordSet(`CREATE ALTER REPLACE UNIQUE TEMP TEMPORARY UNLOGGED MATERIALIZED FOREIGN RECURSIVE`)
	// namingKeywords come before the name of an object or a setting.
	namingKeywords = wordSet(`SET RESET LOCAL SESSION AUTHORIZATION ROLE USER GROUP DATABASE SCHEMA TABLESPACE EXTENSION FUNCTION PROCEDURE TRIGGER RULE
		PUBLICATION SUBSCRIPTION SERVER EXISTS ON LANGUAGE RETURNS`)
	// valueKeywords come before values, which may look like keywords.
	valueKeywords = wordSet(`= TO PASSWORD ZONE NULL LISTEN UNLISTEN NOTIFY`)
	otherKeywords = wordSet(`TABLE CREATE ALTER OR REPLACE IF NOT UNIQUE TEMP TEMPORARY UNLOGGED MATERIALIZED FOREIGN RECURSIVE GLOBAL SYSTEM DEFAULT PRIVILEGES
		ADD DROP RENAME OWNER ENABLE DISABLE REFRESH IN FOR WITH AS ALL FROM TIME CONSTRAINTS DEFERRED IMMEDIATE
		TRANSACTION CHARACTERISTICS ISOLATION LEVEL SERIALIZABLE REPEATABLE READ COMMITTED UNCOMMITTED WRITE ONLY DEFERRABLE SNAPSHOT
		BEFORE AFTER INSERT UPDATE DELETE EACH ROW STATEMENT EXECUTE LOGIN NOLOGIN ENCRYPTED CONNECTION MAPPING OPTIONS
		STDIN STDOUT PROGRAM FORMAT CSV BINARY HEADER DELIMITER LOAD IMPORT SECURITY LABEL`)
)

// A clause is the part of a statement that a token is in. It decides which words stay.
type clause int

const (
	atStart      clause = iota
	inPlain             // all
	inCopySource        // all, up to FROM or TO
	inDefinition        // all but those after an equals sign
	inUtility           // the known keywords, and the names that they announce
	inValues            // none
)

// wordFilter follows the tokens of one statement.
type wordFilter struct {
	clause   clause
	depth    int    // of parentheses
	previous string // the last token, in upper case
}

// keeps takes the next token in upper case, and reports whether it is known to be no value.
func (f *wordFilter) keeps(token string) bool {
	previous := f.previous
	f.previous = token
	switch token {
	case ";":
		*f = wordFilter{}
		return true
	case "(":
		f.depth++
	case ")":
		f.depth--
	}
	switch f.clause {
	case atStart:
		if plainCommands[token] {
			f.clause = inPlain
			return true
		}
		if token == "COPY" {
			f.clause = inCopySource
			return true
		}
		f.clause = inUtility
	case inPlain:
		return true
	case inCopySource:
		if f.depth == 0 && (token == "FROM" || token == "TO") {
			f.clause = inUtility
		}
		return true
	case inDefinition:
		if token == "SELECT" && previous != "=" {
			f.clause = inPlain
		}
		return previous != "="
	case inValues:
		followsLiteral := previous == "?" || strings.HasSuffix(previous, "'…'")
		return token == "VALID" && followsLiteral || token == "UNTIL" && previous == "VALID"
	case inUtility:
	}
	switch {
	case valueKeywords[token]:
		f.clause = inValues
	case f.depth > 0:
		return otherKeywords[token]
	case definedObjects[token] && definingKeywords[previous]:
		f.clause = inDefinition
	default:
		return namingKeywords[previous] || namingKeywords[token] || otherKeywords[token]
	}
	return true
}

// maskWords puts mark in place of each word that may be a value. The text has no literals or comments, and may end anywhere.
func maskWords(text, mark string) string {
	if command, _, _ := strings.Cut(text, " "); plainCommands[command] && !strings.Contains(text, ";") {
		return text
	}
	var b strings.Builder
	var filter wordFilter
	copied := 0
	for _, at := range sqlToken.FindAllStringSubmatchIndex(text, -1) {
		kept := filter.keeps(strings.ToUpper(text[at[0]:at[1]]))
		if isWord := at[2] >= 0; isWord && !kept {
			b.WriteString(text[copied:at[0]] + mark)
			copied = at[1]
		}
	}
	return b.String() + text[copied:]
}

// withoutValues is a statement as it may be stored and shown.
func withoutValues(sql string) string { return maskWords(withoutLiterals(sql), "…") }

// MaskValues removes the values that release 1.1 has left in a text.
func (u *Usage) MaskValues() { u.Text = maskWords(u.Text, "?") }

// MaskValues removes the values that release 1.1 has left in a finding.
func (f *Finding) MaskValues() {
	for i, s := range f.Sessions {
		f.Sessions[i].Statement = maskWords(s.Statement, "…")
	}
	if lead, statement, found := strings.Cut(f.Text, "): "); found && strings.HasPrefix(lead, maintenanceLead) {
		f.Text = lead + "): " + maskWords(statement, "…")
	}
}
