-- One row for each object that users have created: its name and a hash of its definition.
-- $1 is the import's own publication. If $2 is true, the hash covers only the owner and the privileges.
-- The query must run on PostgreSQL 13 to 18.
WITH ns AS (
	SELECT oid FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
		AND nspname <> ALL (coalesce(current_setting('holdfast.excluded_schemas', true), '{}')::name[])
), generated AS ( -- created by an extension or as a part of another object
	SELECT classid, objid FROM pg_depend WHERE objid >= 16384 AND objsubid = 0 AND (deptype = 'e' OR deptype = 'i' AND classid <> 'pg_class'::regclass)
), rel AS (
	SELECT * FROM pg_class c WHERE relnamespace IN (SELECT oid FROM ns) AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c')
		AND oid NOT IN (SELECT objid FROM generated WHERE classid = 'pg_class'::regclass)
), object (classid, objid, objsubid, owner, acl, definition) AS (
	SELECT 'pg_namespace'::regclass, oid, 0, nspowner, coalesce(nspacl, acldefault('n', nspowner)), '' FROM pg_namespace JOIN ns USING (oid)
	UNION ALL SELECT 'pg_class'::regclass, c.oid, 0, relowner, relacl, concat_ws(' ', relkind, relpersistence, relreplident, relrowsecurity, relforcerowsecurity, reloptions,
		pg_get_expr(relpartbound, c.oid), CASE WHEN relkind = 'p' THEN pg_get_partkeydef(c.oid) WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) END,
		ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
		(SELECT (seqtypid::regtype, seqstart, seqincrement, seqmin, seqmax, seqcache, seqcycle) FROM pg_sequence WHERE seqrelid = c.oid),
		(SELECT ftoptions FROM pg_foreign_table WHERE ftrelid = c.oid))
	FROM rel c
	UNION ALL SELECT 'pg_class'::regclass, attrelid, attnum, relowner, attacl, concat_ws(' ', format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated,
		attstorage, nullif(attstattarget, -1),
		nullif(ARRAY(SELECT o FROM unnest(attoptions) o WHERE NOT starts_with(o, 'pg_')), '{}'), -- each server sets its own pg_attver
		pg_get_expr(adbin, adrelid), (SELECT collname FROM pg_collation WHERE oid = attcollation))
	FROM rel c JOIN pg_attribute ON attrelid = c.oid LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
	WHERE attnum > 0 AND NOT attisdropped AND relkind <> 'S'
	UNION ALL SELECT 'pg_class'::regclass, indexrelid, 0, NULL, NULL, concat_ws(' ', pg_get_indexdef(indexrelid), indisreplident, indisclustered)
	FROM rel c JOIN pg_index ON indrelid = c.oid WHERE indisvalid OR relkind = 'p'
	UNION ALL SELECT 'pg_constraint'::regclass, oid, 0, NULL, NULL, pg_get_constraintdef(oid) FROM pg_constraint
	WHERE conrelid IN (SELECT oid FROM rel) AND contype NOT IN ('n', 't') AND conparentid = 0
	UNION ALL SELECT 'pg_trigger'::regclass, oid, 0, NULL, NULL, concat_ws(' ', pg_get_triggerdef(oid), tgenabled) FROM pg_trigger
	WHERE tgrelid IN (SELECT oid FROM rel) AND NOT tgisinternal
		AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_trigger'::regclass AND deptype = 'P')
	UNION ALL SELECT 'pg_rewrite'::regclass, oid, 0, NULL, NULL, concat_ws(' ', pg_get_ruledef(oid), ev_enabled) FROM pg_rewrite
	WHERE ev_class IN (SELECT oid FROM rel) AND rulename <> '_RETURN'
	UNION ALL SELECT 'pg_policy'::regclass, oid, 0, NULL, NULL, concat_ws(' ', polcmd, polpermissive, polroles::regrole[],
		pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
	FROM pg_policy WHERE polrelid IN (SELECT oid FROM rel)
	UNION ALL SELECT 'pg_proc'::regclass, oid, 0, proowner, coalesce(proacl, acldefault('f', proowner)), CASE WHEN prokind <> 'a' THEN pg_get_functiondef(oid)
		ELSE (SELECT (aggtransfn, aggfinalfn, aggcombinefn, agginitval)::text FROM pg_aggregate WHERE aggfnoid = p.oid) END
	FROM pg_proc p WHERE pronamespace IN (SELECT oid FROM ns) AND oid NOT IN (SELECT objid FROM generated WHERE classid = 'pg_proc'::regclass)
	UNION ALL SELECT 'pg_type'::regclass, oid, 0, typowner, coalesce(typacl, acldefault('T', typowner)), concat_ws(' ', typtype, typnotnull, typdefault,
		format_type(nullif(typbasetype, 0), typtypmod), ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
		ARRAY(SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE contypid = t.oid AND contype <> 'n' ORDER BY conname))
	FROM pg_type t WHERE typnamespace IN (SELECT oid FROM ns) AND oid NOT IN (SELECT objid FROM generated WHERE classid = 'pg_type'::regclass)
	UNION ALL SELECT 'pg_extension'::regclass, oid, 0, NULL, NULL, concat_ws(' ', extversion, extnamespace::regnamespace) FROM pg_extension
	UNION ALL SELECT 'pg_default_acl'::regclass, oid, 0, defaclrole, defaclacl, '' FROM pg_default_acl WHERE defaclnamespace = 0 OR defaclnamespace IN (SELECT oid FROM ns)
	UNION ALL SELECT classid::regclass, objid, 0, NULL, NULL, definition FROM (
		SELECT tableoid, oid, oprcode::text FROM pg_operator
		UNION ALL SELECT tableoid, oid, concat_ws(' ', castfunc::regprocedure, castcontext) FROM pg_cast
		UNION ALL SELECT tableoid, oid, concat_ws(' ', evtevent, evtfoid::regproc, evtenabled, evttags) FROM pg_event_trigger
		UNION ALL SELECT tableoid, oid, srvoptions::text FROM pg_foreign_server
		UNION ALL SELECT tableoid, oid, fdwoptions::text FROM pg_foreign_data_wrapper
		UNION ALL SELECT 'pg_user_mapping'::regclass, umid, '' FROM pg_user_mappings
		UNION ALL SELECT tableoid, oid, pg_get_statisticsobjdef(oid) FROM pg_statistic_ext WHERE stxrelid IN (SELECT oid FROM rel)
		UNION ALL SELECT tableoid, oid, dictinitoption FROM pg_ts_dict
		UNION ALL SELECT tableoid, oid, ARRAY(SELECT (maptokentype, mapdict::regdictionary)::text FROM pg_ts_config_map
			WHERE mapcfg = t.oid ORDER BY maptokentype, mapseqno)::text FROM pg_ts_config t
		UNION ALL SELECT tableoid, oid, concat_ws(' ', puballtables, pubinsert, pubupdate, pubdelete, pubtruncate,
			ARRAY(SELECT prrelid::regclass::text COLLATE "C" FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid IN (SELECT oid FROM rel) ORDER BY 1)) FROM pg_publication p WHERE pubname <> $1
		UNION ALL SELECT tableoid, oid, '' FROM pg_collation WHERE collnamespace IN (SELECT oid FROM ns)
		UNION ALL SELECT tableoid, oid, '' FROM pg_opclass
		UNION ALL SELECT tableoid, oid, '' FROM pg_opfamily
		UNION ALL SELECT tableoid, oid, '' FROM pg_conversion
		UNION ALL SELECT tableoid, oid, '' FROM pg_language
		UNION ALL SELECT tableoid, oid, '' FROM pg_transform
		UNION ALL SELECT tableoid, oid, '' FROM pg_am
		UNION ALL SELECT tableoid, oid, '' FROM pg_ts_parser
		UNION ALL SELECT tableoid, oid, '' FROM pg_ts_template
	) other (classid, objid, definition) WHERE objid >= 16384 AND (classid, objid) NOT IN (SELECT * FROM generated)
)
SELECT id.type || ' ' || id.identity, hashtextextended(concat_ws(' ', CASE WHEN NOT $2 THEN definition END, pg_get_userbyid(owner), CASE WHEN NOT $2 THEN description END,
	(SELECT string_agg(DISTINCT (grantee::regrole, privilege_type, is_grantable)::text COLLATE "C", ' ') FROM aclexplode(nullif(acl, '{}'))
		WHERE grantee <> owner AND privilege_type <> 'MAINTAIN')) COLLATE "C", 0)
FROM object o
CROSS JOIN LATERAL pg_identify_object(classid, objid, objsubid) id
LEFT JOIN pg_description d ON (d.classoid, d.objoid, d.objsubid) = (o.classid::oid, o.objid, o.objsubid)
WHERE id.identity IS NOT NULL
	AND coalesce(id.schema, '') <> ALL (ARRAY(SELECT quote_ident(unnest(current_setting('holdfast.excluded_schemas', true)::text[]))))
