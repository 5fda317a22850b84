-- Prints a database's contents without any of the import's own code.
SET DateStyle = ISO; SET extra_float_digits = 3; SET TimeZone = GMT; SET lc_monetary = 'C';
SELECT line FROM (SELECT c.oid::regclass || ' ' || md5(query_to_xml(format(CASE relkind WHEN 'S' THEN 'SELECT last_value, is_called FROM %s'
		ELSE 'SELECT t::text FROM ONLY %s t ORDER BY t::text COLLATE "C"' END, c.oid::regclass), false, false, '')::text)
	FROM pg_class c WHERE c.oid >= 16384 AND relkind IN ('r', 'm', 'S')
UNION ALL SELECT concat_ws(' ', 'large object', oid, md5(lo_get(oid)), lomowner::regrole, ARRAY(SELECT a::text FROM unnest(lomacl) a ORDER BY 1)) FROM pg_largeobject_metadata
-- The target grants by name what PUBLIC has on the source, so this lists each role's privileges with their grantors.
UNION ALL SELECT concat_ws(' ', 'database', datdba::regrole, shobj_description(oid, 'pg_database'), ARRAY(
		SELECT DISTINCT concat_ws(' ', rolname, privilege_type, grantor::regrole, is_grantable) COLLATE "C" FROM aclexplode(coalesce(datacl, acldefault('d', datdba))), pg_roles r
		WHERE grantee = r.oid AND rolname IN ('owner', 'writer', 'Read ers')
			OR grantee = 0 AND (rolname IN ('owner', 'writer') OR rolname = 'Read ers' AND privilege_type <> 'CONNECT') ORDER BY 1))
	FROM pg_database WHERE datname = current_database()) x (line) ORDER BY line COLLATE "C";
