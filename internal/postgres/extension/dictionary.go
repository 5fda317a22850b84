package extension

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// dictionaryFilesSQL lists the files that added dictionaries name, and the built-in ones of the
// default configuration or of an index or column. It does so for the templates that come with Postgres.
// Using a dictionary instead would parse megabytes in each check.
const dictionaryFilesSQL = `SELECT dictname::text, (SELECT setting FROM pg_config WHERE name = 'SHAREDIR') || '/tsearch_data/' || option[2] || suffix
FROM pg_ts_dict d JOIN pg_ts_template t ON t.oid = dicttemplate, regexp_matches(dictinitoption, '(\w+) = ''([a-z0-9_]+)''', 'g') option,
	(VALUES ('simple', 'stopwords', '.stop'), ('snowball', 'stopwords', '.stop'), ('ispell', 'stopwords', '.stop'),
		('ispell', 'dictfile', '.dict'), ('ispell', 'afffile', '.affix'), ('synonym', 'synonyms', '.syn'), ('thesaurus', 'dictfile', '.ths'),
		('unaccent', 'rules', '.rules'), ('xsyn_template', 'rules', '.rules')) known (template, key, suffix)
WHERE tmplname = template AND option[1] = key AND (d.oid >= 16384 OR d.oid IN (SELECT mapdict FROM pg_ts_config_map JOIN pg_ts_config c ON c.oid = mapcfg
	WHERE 'pg_catalog.' || cfgname = current_setting('default_text_search_config')
		OR EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) = (c.tableoid, c.oid) AND objid >= 16384)))
UNION ALL SELECT 'english_stem', setting || '/dict_snowball.so' FROM pg_config WHERE name = 'PKGLIBDIR' AND version() ~ 'linux'
ORDER BY 1, 2`

func lackingDictionaries(ctx context.Context, c *pgx.Conn) (all []Lack, err error) {
	rows, _ := c.Query(ctx, dictionaryFilesSQL)
	files, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct{ Dictionary, Path string }])
	for _, f := range files {
		if !isFile(f.Path) {
			all = append(all, Lack{Name: f.Dictionary, Database: c.Config().Database, What: f.Path + " is missing", Dictionary: true})
		}
	}
	return all, err
}
