-- A database whose results depend on its settings, on row-level security and on privileges.
-- Run as the superuser, who acts as a managed service does. The application's role is app.
ALTER DATABASE tenants SET TimeZone = 'Asia/Tokyo';
ALTER DATABASE tenants SET search_path = shop, public;
CREATE EXTENSION pgcrypto;
CREATE EXTENSION pg_buffercache;
ALTER FUNCTION gen_random_bytes(int) OWNER TO app;
REVOKE EXECUTE ON FUNCTION gen_random_bytes(int), gen_salt(text) FROM PUBLIC;
GRANT SELECT (bufferid) ON pg_buffercache TO app;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_waldir() TO app;
REVOKE EXECUTE ON FUNCTION pg_catalog.pg_sleep_for(interval) FROM PUBLIC;
CREATE SCHEMA shop AUTHORIZATION app;

ALTER ROLE app SUPERUSER;
SET ROLE app;
SET search_path = shop, public;
SET TimeZone = 'Asia/Tokyo';
CREATE TABLE invoices (id int PRIMARY KEY, tenant int);
INSERT INTO invoices SELECT n, n % 10 FROM generate_series(1, 100) n;
ALTER TABLE invoices ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON invoices USING (tenant = 1);

CREATE FUNCTION day_of(timestamptz) RETURNS date IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1::date; END';
CREATE TABLE sales (at timestamptz PRIMARY KEY, day date GENERATED ALWAYS AS (day_of(at)) STORED) PARTITION BY RANGE (at);
CREATE TABLE sales_all PARTITION OF sales DEFAULT;
INSERT INTO sales SELECT generate_series(timestamptz '2026-01-01 00:00', '2026-01-02 23:00', '1 hour');
CREATE TABLE refunds (at timestamptz PRIMARY KEY REFERENCES sales);
COMMENT ON CONSTRAINT refunds_at_fkey ON refunds IS 'needs a partitioned index';
CREATE MATERIALIZED VIEW daily AS SELECT at::date AS day, count(*), min(at)::text AS first FROM sales GROUP BY 1;

CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (own text, PRIMARY KEY (id)) INHERITS (parent);
ALTER TABLE parent ADD COLUMN later text;

CREATE FOREIGN DATA WRAPPER files;
CREATE SERVER archive FOREIGN DATA WRAPPER files;
CREATE USER MAPPING FOR app SERVER archive OPTIONS (password 'it''s');
CREATE FOREIGN TABLE old_sales (n int) SERVER archive;

CREATE TABLE audit (id serial PRIMARY KEY, what text);
CREATE FUNCTION log_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO shop.audit (what) VALUES (TG_OP); RETURN NULL; END';
CREATE UNLOGGED TABLE carts (id int PRIMARY KEY);
CREATE TRIGGER logged AFTER INSERT OR DELETE ON carts FOR EACH ROW EXECUTE FUNCTION log_row();
ALTER TABLE carts ENABLE ALWAYS TRIGGER logged;
CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$
BEGIN
	IF session_user = 'holdfast' THEN RAISE 'the import fired an event trigger with %', TG_TAG; END IF;
END $$;
CREATE EVENT TRIGGER ordinary ON ddl_command_start EXECUTE FUNCTION log_ddl();
CREATE EVENT TRIGGER always ON ddl_command_end EXECUTE FUNCTION log_ddl();
ALTER EVENT TRIGGER always ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER always IS 'audit';
SELECT lo_from_bytea(7, 'large');
RESET ROLE;
ALTER ROLE app NOSUPERUSER;
