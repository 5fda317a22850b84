-- Run as the superuser. Nothing after this file uses one.
CREATE ROLE owner LOGIN REPLICATION PASSWORD 'source-s3cret/@ x';
CREATE ROLE writer LOGIN PASSWORD 'writer-secret' CONNECTION LIMIT 40;
CREATE ROLE "Read ers";
GRANT pg_signal_backend TO owner;
GRANT "Read ers" TO writer;
ALTER ROLE writer SET search_path = "$user", public, "Odd ""schema""";
CREATE DATABASE shop OWNER owner CONNECTION LIMIT 90;
