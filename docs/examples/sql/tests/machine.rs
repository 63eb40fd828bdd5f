//! The state machine without a node, so that the tests choose where batches end.

use std::fs;

use oarlock_raftnode::sessions::SessionStore;
use oarlock_raftnode::{Committed, SnapshotId, StateMachine};
use oarlock_sql::copy::Files;
use oarlock_sql::machine::SqlMachine;
use oarlock_sql::sql::{Answer, Database, MAX_STATEMENTS, Statement};

struct Member {
    machine: SqlMachine,
    reader: Database,
    files: Files,
    index: u64,
    _dir: tempfile::TempDir,
}

impl Member {
    fn new(schema: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = Files(dir.path().into());
        let machine = SqlMachine::open(&files).unwrap();
        let reader = Database::reader(&files.database()).unwrap();
        let mut member = Self { machine, reader, files, index: 0, _dir: dir };
        member.apply(&[&["CREATE TABLE t (n UNIQUE)"], schema].concat()).unwrap();
        member.end_batch();
        member
    }

    fn apply(&mut self, sql: &[&str]) -> Answer {
        let statements: Vec<_> = sql.iter().copied().map(Statement::from).collect();
        let data = &serde_json::to_vec(&statements).unwrap().into();
        self.index += 1;
        self.machine
            .apply(&Committed { index: self.index, term: 1, data })
            .expect("the member continues")
    }

    fn end_batch(&mut self) {
        self.machine.end_batch(self.index).unwrap();
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        Ok(serde_json::to_string(&self.reader.run(&[sql.into()]).unwrap()?[0].rows).unwrap())
    }
}

#[test]
fn a_failed_entry_leaves_nothing_and_spares_its_batch() {
    let mut member = Member::new(&[
        "CREATE TABLE once (n UNIQUE ON CONFLICT ROLLBACK)",
        "CREATE TABLE child (n REFERENCES t (n) DEFERRABLE INITIALLY DEFERRED)",
        "CREATE TRIGGER guard AFTER INSERT ON t WHEN new.n = 13 BEGIN SELECT RAISE(ROLLBACK, 'unlucky'); END",
    ]);

    for (bad, reason) in [
        ("nonsense", "syntax"),
        ("SELECT ?", "parameters"),
        ("SELECT 1; SELECT 2", "Multiple"),
        ("VACUUM", "transaction"),
        ("SELECT zeroblob(20000000)", "too big"),
        ("INSERT OR FAIL INTO t VALUES (7), (1)", "UNIQUE"),
        ("INSERT OR ROLLBACK INTO t VALUES (1)", "UNIQUE"),
        ("INSERT INTO once VALUES (1), (1)", "UNIQUE"),
        ("INSERT INTO t VALUES (13)", "unlucky"),
        ("INSERT INTO child VALUES (99)", "FOREIGN KEY"),
        (
            "WITH r(i) AS (SELECT 1 UNION ALL SELECT i FROM r) INSERT INTO t SELECT max(i) FROM r",
            "steps",
        ),
    ] {
        member.apply(&["DELETE FROM t", "INSERT INTO t VALUES (1)"]).unwrap();
        member.machine.put([1; 16], bad.as_bytes()).unwrap();
        let error = member.apply(&["INSERT INTO t VALUES (2)", bad]).expect_err(bad);
        assert!(error.contains(reason), "{bad}: {error}");
        member.apply(&["INSERT INTO t VALUES (3)"]).expect(bad);
        member.end_batch();
        assert_eq!(member.query("SELECT n FROM t").unwrap(), "[[1],[3]]", "{bad}");
        assert_eq!(member.machine.load().unwrap(), [([1; 16], bad.into())]);
    }
}

#[test]
fn a_crash_within_a_batch_leaves_rows_and_index_in_step() {
    let mut member = Member::new(&[]);
    member.apply(&["INSERT INTO t VALUES (2)"]).unwrap();
    member.apply(&["INSERT OR ROLLBACK INTO t VALUES (2)"]).unwrap_err();
    member.apply(&["INSERT INTO t VALUES (4)"]).unwrap();
    drop(member.machine);
    member.machine = SqlMachine::open(&member.files).unwrap();
    assert_eq!(member.machine.applied_index(), 2);
    assert_eq!(member.query("SELECT n FROM t").unwrap(), "[[2]]");
}

#[test]
fn sql_that_could_make_members_differ_is_refused() {
    let mut member = Member::new(&[
        "CREATE TABLE defaults (at DEFAULT CURRENT_TIMESTAMP, dice DEFAULT (random()))",
        "CREATE VIEW dice AS SELECT randomblob(1)",
    ]);
    for sql in include_str!("refused.sql").lines().chain(["DELETE FROM t\0 WHERE n = 1"]) {
        let error = member.apply(&[sql]).expect_err(sql);
        assert!(error.starts_with("refused: "), "{sql}: {error}");
    }
    assert!(member.apply(&vec!["SELECT 1"; MAX_STATEMENTS + 1]).is_err());
}

#[test]
fn ordinary_sql_works() {
    let member = Member::new(&[
        "CREATE TABLE child (n REFERENCES t (n) DEFERRABLE INITIALLY DEFERRED)",
        "INSERT INTO child VALUES (1)",
        "INSERT INTO t SELECT value FROM json_each('[1]') WHERE 'ab' LIKE 'a%'",
        "ALTER TABLE t ADD COLUMN day",
        "ALTER TABLE t ADD COLUMN spare NOT NULL DEFAULT 1 CHECK (spare > 0)",
        "ALTER TABLE t RENAME COLUMN spare TO extra",
        "ALTER TABLE t DROP COLUMN extra",
        "CREATE INDEX by_year ON t (strftime('%Y', day))",
        "UPDATE t SET day = date('2024-02-28', '+1 day')",
        "ALTER TABLE t RENAME TO days",
        "CREATE TABLE typed (n INTEGER) STRICT",
        "ALTER TABLE typed ADD COLUMN more TEXT",
        "DROP TABLE typed",
    ]);

    assert_eq!(
        member.query("SELECT *, 0.5, x'07', NULL FROM days").unwrap(),
        r#"[[1,"2024-02-29",0.5,[7],null]]"#
    );
}

#[test]
fn a_query_may_read_the_clock_and_changes_nothing() {
    let member = Member::new(&[]);
    member.query("SELECT random(), date('now'), name FROM sqlite_schema").unwrap();
    for sql in
        ["DELETE FROM t", "BEGIN", "VACUUM INTO ':memory:'", "SELECT * FROM oarlock_sessions"]
    {
        assert!(member.query(sql).expect_err(sql).starts_with("refused: "), "{sql}");
    }
}

#[test]
fn a_view_keeps_its_instant_and_a_restore_is_all_or_nothing() {
    let mut from = Member::new(&["INSERT INTO t (rowid, n) VALUES (5, 1)"]);
    let (mut view, mut content) = (from.machine.snapshot().unwrap(), Vec::new());
    from.apply(&["DELETE FROM t"]).unwrap();
    from.end_batch();
    view.write_to(&mut content).unwrap();

    let mut to = Member::new(&["INSERT INTO t VALUES (9)"]);
    let at = SnapshotId { index: 70, term: 1 };
    assert!(to.machine.restore(at, &mut &content[..content.len() - 4096]).is_err());
    assert_eq!(to.query("SELECT n FROM t").unwrap(), "[[9]]");
    to.machine.restore(at, &mut &content[..]).unwrap();
    assert_eq!(to.query("SELECT rowid, n FROM t").unwrap(), "[[5,1]]");
    assert!(SqlMachine::open(&to.files).is_err(), "the directory is in use");
    drop(to.machine);
    assert_eq!(SqlMachine::open(&to.files).unwrap().applied_index(), 70);
}

/// SQLite syncs only a commit that writes. `strace -fy -e fsync,pwrite64` on this test shows the sync itself.
#[test]
fn a_flush_commits_beside_a_reader_even_if_the_index_is_stored_already() {
    let mut member = Member::new(&[]);
    let _view = member.machine.snapshot().unwrap();
    member.apply(&["INSERT INTO t VALUES (1)"]).unwrap();
    member.end_batch();
    let wal_len = || fs::metadata(member.files.0.join("data.sqlite-wal")).unwrap().len();
    let before = wal_len();
    member.machine.flush(member.index).unwrap();
    assert!(wal_len() > before);
}
