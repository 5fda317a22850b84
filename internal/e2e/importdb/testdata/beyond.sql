CREATE EXTENSION unaccent;
CREATE EXTENSION pg_trgm;
CREATE EXTENSION dict_int;
CREATE EXTENSION earthdistance VERSION '1.1' CASCADE;
ALTER FUNCTION unaccent(text) IMMUTABLE;
ALTER DATABASE beyond SET app.rank = 'database';
ALTER TEXT SEARCH CONFIGURATION pg_catalog.english ALTER MAPPING FOR word, hword, hword_part WITH unaccent, english_stem;
ALTER TEXT SEARCH DICTIONARY intdict (maxlen = 3);
CREATE FUNCTION pg_catalog.nvl(int, int) RETURNS int LANGUAGE sql AS 'SELECT coalesce($1, $2)';
REVOKE SELECT ON information_schema.tables FROM PUBLIC;
ALTER TEXT SEARCH DICTIONARY intdict OWNER TO app;

SET ROLE app;
CREATE DOMAIN amount AS int;
CREATE UNLOGGED TABLE debts (id int PRIMARY KEY, n amount);
INSERT INTO debts VALUES (1, -1);
ALTER DOMAIN amount ADD CONSTRAINT positive CHECK (VALUE > 0) NOT VALID;
ALTER TABLE debts ADD CONSTRAINT late CHECK (id > 1) NOT VALID;

CREATE FUNCTION key() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN current_setting('app.key'); END$$;
CREATE TABLE docs (id int PRIMARY KEY, body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED);
INSERT INTO docs VALUES (1, 'Hôtel café');

CREATE TABLE tenants (id int PRIMARY KEY, tenant int);
INSERT INTO tenants VALUES (1, 7), (2, 8), (3, 8);
CREATE POLICY tenant ON tenants USING (tenant = current_setting('app.tenant', true)::int);
ALTER TABLE tenants ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE MATERIALIZED VIEW by_session AS TABLE tenants;

CREATE TABLE notes (id int PRIMARY KEY, author name);
INSERT INTO notes VALUES (1, 'app'), (2, 'other');
CREATE MATERIALIZED VIEW mine AS SELECT id FROM notes WHERE author = session_user;

CREATE FUNCTION tax(numeric) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 1.16';
CREATE TABLE invoices (id int PRIMARY KEY, net numeric, gross numeric GENERATED ALWAYS AS (tax(net)) STORED);
INSERT INTO invoices VALUES (1, 100);
CREATE OR REPLACE FUNCTION tax(numeric) RETURNS numeric IMMUTABLE LANGUAGE sql AS 'SELECT $1 * 1.19';

CREATE TABLE places (id int PRIMARY KEY, lat float8, lon float8, origin regclass);
CREATE INDEX ON places USING gist (ll_to_earth(lat, lon));
INSERT INTO places VALUES (1, 48.1, 11.6, 'docs');

CREATE TABLE loose (n numeric);
CREATE TABLE exact (n numeric(10, 2), what text, at timestamptz);
ALTER TABLE loose REPLICA IDENTITY FULL;
ALTER TABLE exact REPLICA IDENTITY FULL;
