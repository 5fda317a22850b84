-- An awkward schema, created by its non-superuser owner.
CREATE EXTENSION IF NOT EXISTS citext;
CREATE SCHEMA "Odd ""schema""";
CREATE TYPE mood AS ENUM ('sad', 'fine');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);

CREATE TABLE customers (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, email citext UNIQUE, mood mood, orders int NOT NULL DEFAULT 0,
	shout text GENERATED ALWAYS AS (upper(email::text)) STORED, bio text, paid money DEFAULT 1.5, seen timestamptz DEFAULT now(), ratio float8 DEFAULT random());
CREATE TABLE orders (id bigserial, customer int NOT NULL REFERENCES customers, amount positive, PRIMARY KEY (id, customer)) PARTITION BY HASH (customer);
CREATE TABLE orders_0 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE orders_1 PARTITION OF orders FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE INDEX ON orders (amount);
CREATE TABLE ledger (id bigint PRIMARY KEY);

CREATE TABLE keyless (n int, what text);
ALTER TABLE keyless REPLICA IDENTITY FULL;
CREATE TABLE keyless_json (n int, doc json); -- json has no equality operator
ALTER TABLE keyless_json REPLICA IDENTITY FULL;
CREATE TABLE generated_key (n int, twice int GENERATED ALWAYS AS (2 * n) STORED PRIMARY KEY, hits int DEFAULT 0);
CREATE UNLOGGED TABLE sessions (id int PRIMARY KEY, hits int);
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (extra text, PRIMARY KEY (id)) INHERITS (parent);
CREATE TABLE "Odd ""schema"""."it's; $1" ("select" int PRIMARY KEY, "Größe" text);
CREATE TABLE private (id int PRIMARY KEY, who name);
ALTER TABLE private ENABLE ROW LEVEL SECURITY;
CREATE POLICY mine ON private USING (who = current_user);
CREATE SEQUENCE tickets START 100 CACHE 5;
CREATE SEQUENCE unused;

CREATE FUNCTION count_order() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
	UPDATE public.customers SET orders = orders + 1 WHERE id = NEW.customer;
	INSERT INTO public.keyless VALUES (NEW.customer, 'ordered');
	RETURN NEW;
END $$;
CREATE TRIGGER counted AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION count_order();
CREATE VIEW busy AS SELECT id, email FROM customers WHERE orders > 1;

INSERT INTO customers (email, mood, bio) SELECT 'c' || n || '@example.com', 'fine', (SELECT string_agg(md5((n * i)::text), '') FROM generate_series(1, 200) i)
FROM generate_series(1, 50) n;
INSERT INTO orders (customer, amount) SELECT 1 + n % 50, n FROM generate_series(1, 500) n;
INSERT INTO keyless_json VALUES (1, '{"a": 1}'), (1, '{"a": 1}');
INSERT INTO generated_key (n) VALUES (1);
INSERT INTO sessions VALUES (1, 0);
INSERT INTO parent VALUES (1);
INSERT INTO child VALUES (2, 'x');
INSERT INTO "Odd ""schema"""."it's; $1" VALUES (1, E'ß\n\t\\');
INSERT INTO private VALUES (1, 'writer'), (2, 'nobody');
CREATE MATERIALIZED VIEW parents AS SELECT count(*) AS n FROM parent;
CREATE MATERIALIZED VIEW a_parents_again AS SELECT n FROM parents;
SELECT lo_from_bytea(9001, 'changes'), lo_from_bytea(9002, convert_to(repeat('large', 1000000), 'UTF8')), lo_from_bytea(9003, 'goes away'), lo_create(9004);

GRANT SELECT, UPDATE ON LARGE OBJECT 9001 TO writer;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO writer;
GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO writer;
GRANT SELECT (id) ON customers TO "Read ers";
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO "Read ers";
REVOKE TEMPORARY ON DATABASE shop FROM PUBLIC;
COMMENT ON TABLE customers IS 'people''s accounts';
COMMENT ON DATABASE shop IS 'the shop';
ALTER DATABASE shop SET DateStyle = 'German, DMY';
ALTER DATABASE shop SET extra_float_digits = -5;
ALTER DATABASE shop SET statement_timeout = '1min';
