INSERT INTO t VALUES (random())
INSERT INTO t SELECT * FROM dice
INSERT INTO defaults (at) VALUES (1)
INSERT INTO defaults (dice) VALUES (1)
SELECT CURRENT_DATE
SELECT date('N' || 'ow')
SELECT date(x'6e6f7700')
SELECT unixepoch()
SELECT unixepoch('subsec')
SELECT strftime('%s')
SELECT timediff('2024-01-01', 'now')
SELECT datetime(0, 'unixepoch', 'localtime')
SELECT changes()
SELECT total_changes()
SELECT last_insert_rowid()
SELECT sqlite_version()
SELECT fts5_locale('en', 'text')
CREATE TEMP TABLE x (n)
CREATE TABLE TEMP.x (n)
CREATE TEMP VIEW x AS SELECT 1
CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN SELECT 1; END
CREATE VIRTUAL TABLE x USING fts5 (n)
CREATE TABLE x (n INTEGER PRIMARY KEY AUTOINCREMENT)
INSERT INTO t (rowid) VALUES (9223372036854775807)
BEGIN
COMMIT
ROLLBACK
SAVEPOINT entry
RELEASE entry
ATTACH ':memory:' AS other
PRAGMA case_sensitive_like = ON
PRAGMA quick_check
SELECT 1; PRAGMA case_sensitive_like = ON
ANALYZE
EXPLAIN SELECT * FROM t
SELECT * FROM pragma_database_list
SELECT * FROM dbstat
SELECT rootpage FROM sqlite_schema
UPDATE "Oarlock_State" SET applied = 0
CREATE TABLE x (n REFERENCES oarlock_sessions)
SELECT zeroblob(2000000)
SELECT 1e999
WITH r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r WHERE i < 750000) SELECT count(*) FROM r
