//! The simulated cluster: runs are repeatable, deliberate bugs are found, and the real code passes.
#![cfg(feature = "wal")]
#![expect(clippy::print_stdout, reason = "counts are for whoever started it")]

use std::collections::BTreeMap;
use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::{ApplyError, Committed, RestoreError, SnapshotView, StateMachine};
use oarlock_logstore::SnapshotId;
use oarlock_sim::sim::{
    Case, Fault, Map, MapClients, Outcome, Running, Search, Simulation, Subscribers,
};

/// Registers: `n=v` writes, and remembers how often.
#[derive(Default)]
struct Registers {
    values: BTreeMap<u8, (u64, u64)>,
    /// A bug: a snapshot does not hold the counts.
    forgets: bool,
    /// The level in force, which stands in the first line of a snapshot.
    level: u32,
    /// As most state machines: it leaves `max_level` at 0.
    has_no_levels: bool,
    /// A bug: commands of this term, and of later ones, are too much for it. 0 for no term.
    panics_in_term: u64,
}

struct View(String);

impl StateMachine for Registers {
    type Output = u64;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        let is_too_much = self.panics_in_term > 0 && entry.term >= self.panics_in_term;
        assert!(!is_too_much, "an entry of term {}", entry.term);
        let number: u64 = std::str::from_utf8(entry.data)?.trim_end().parse()?;
        let register = self.values.entry((number % 7) as u8).or_default();
        *register = (number, register.1 + 1);
        Ok(register.1)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        let lines =
            self.values.iter().map(|(key, (value, count))| format!("{key} {value} {count}\n"));
        Ok(Box::new(View(format!("level {}\n", self.level) + &lines.collect::<String>())))
    }

    fn max_level(&self) -> u32 {
        if self.has_no_levels { 0 } else { 2 }
    }

    fn level_changed(&mut self, level: u32) {
        self.level = level;
    }

    fn restore(&mut self, _: SnapshotId, from: &mut dyn io::Read) -> Result<(), RestoreError> {
        self.values.clear();
        let text = io::read_to_string(from)?;
        let (first, rest) = text.split_once('\n').ok_or("empty")?;
        if first != format!("level {}", self.level) {
            return Err(format!("a snapshot of {first} is restored at level {}", self.level).into());
        }
        for line in rest.lines() {
            let words: Vec<u64> = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
            let [key, value, count] = words[..] else { return Err("damaged".into()) };
            self.values.insert(key as u8, (value, if self.forgets { 0 } else { count }));
        }
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for View {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(self.0.as_bytes())
    }
}

fn command(number: u64) -> Bytes {
    number.to_string().into()
}

fn simulation(case: impl Into<Case>) -> Simulation<Map> {
    Simulation::judged(case, Map::default, MapClients)
}

/// A number from the environment.
fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

/// What `cargo xtask sim` runs: it sets the seeds and the rest of the case.
#[test]
fn nothing_is_lost_whatever_fails() {
    let usual = if crate::is_short() { 2 } else { 8 };
    let seeds = oarlock_sim::seeds::range(usual);
    let text = std::env::var("OARLOCK_CASE").unwrap_or_default();
    let case: Case = text.parse().unwrap_or_else(|error| panic!("{error}"));
    let simulation = |seed| {
        let mut case = case.clone();
        case.seed = seed;
        simulation(case)
    };

    if number("OARLOCK_TRACE", 0) > 0 {
        for line in simulation(seeds.start).run_in_words().0.iter() {
            println!("{line}");
        }
    }

    let keep_going = number("OARLOCK_KEEP_GOING", 0) > 0;
    let search = Search { seeds, keep_going, ..Search::default() };
    let summary = search.run(simulation, |failure| {
        println!("{failure}\nto repeat it: cargo xtask sim {} --trace\n", failure.case);
    });
    println!("{summary}");
    assert!(summary.failures.is_empty(), "a simulated run failed");
    assert!(summary.count("commands answered") > 0, "nobody could write");
}

#[test]
fn the_help_of_the_search_names_every_kind_of_fault() {
    let help = include_str!("../../../../xtask/src/sim.rs");
    let names: Vec<&str> = help.split([',', ' ', '\n']).collect();
    for fault in Fault::ALL {
        assert!(names.contains(&&*fault.to_string()), "{fault} is missing in xtask/src/sim.rs");
    }
}

/// The only member of a cluster cannot get a lost write back from a peer.
#[test]
fn an_only_member_loses_no_answered_write() {
    for seed in oarlock_sim::seeds::range(8) {
        let alone = simulation(seed).members(1).faults([Fault::Crash, Fault::Torn]);
        alone.run().unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// One of two voters is removed, and the member that answers loses power at once (O44).
#[test]
fn a_power_cut_after_a_removal_strands_nobody() {
    let (seeds, mut changes) = (crate::seeds(20), 0);
    for seed in 0..seeds {
        let simulation = simulation(seed).members(2).faults([Fault::Crash, Fault::Members]);
        let outcome = simulation.time(Duration::from_secs(6)).run();
        let outcome = outcome.unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(outcome.stranded, 0, "seed {seed} needs a removed member");
        changes += outcome.changes;
    }
    assert!(changes > seeds / 4, "{changes} changes");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = |seed| simulation(seed).run().unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(run(11), run(11));
    assert_ne!(run(11).trace, run(12).trace);
}

/// `another_process_has_the_same_traces` runs this one in processes of their own.
#[test]
fn traces() {
    let threads = number("OARLOCK_THREADS", 1);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                for seed in (20..26).filter(|seed| seed % threads == thread) {
                    let outcome = simulation(seed).run().unwrap_or_else(|wrong| panic!("{wrong}"));
                    println!("trace {seed} {:016x}", outcome.trace);
                }
            });
        }
    });
    for line in simulation(20).run_in_words().0.iter() {
        println!("trace {line}");
    }
}

/// Neither the folder, the environment, the number of threads nor the keys of the standard library's hash maps change a
/// run.
#[test]
fn another_process_has_the_same_traces() {
    let program = std::env::current_exe().expect("this test");
    let traces = |threads: &str, zone: &str, language: &str| {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let output = Command::new(&program)
            .args(["--exact", "cluster::traces", "--nocapture"])
            .current_dir(&folder)
            .envs([("OARLOCK_THREADS", threads), ("TZ", zone), ("LANG", language)])
            .env("TMPDIR", folder.path())
            .output()
            .expect("the test program starts");

        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let traces = text.lines().filter(|line| line.starts_with("trace ")).map(str::to_owned);
        let mut traces: Vec<String> = traces.collect();
        assert!(traces.len() > 1_000, "{text}");
        traces[..6].sort(); // the order in which the threads have ended
        traces
    };

    assert_eq!(traces("1", "Asia/Kathmandu", "C"), traces("3", "UTC", "de_DE.UTF-8"));
}

#[test]
fn a_lone_member_that_does_not_sync_is_found() {
    let found = (0..10).find_map(|seed| {
        simulation(seed).members(1).faults([Fault::Crash]).sync(false).run().err()
    });
    let failure = found.expect("power cuts lose what was answered");
    assert!(failure.reason.contains("(W1, W2)"), "{failure}");
}

#[test]
fn a_state_machine_that_forgets_is_found_and_only_the_faults_that_matter_are_named() {
    let forgetful = || Registers { forgets: true, ..Registers::default() };
    let found = (0..10).find_map(|seed| {
        let simulation = Simulation::new(seed, forgetful, command).members(3);
        simulation.faults([Fault::Crash, Fault::Snapshots, Fault::Drift]).run().err()
    });
    let failure = found.expect("a state is different after a restart from a snapshot");
    assert!(failure.reason.contains("differs from others'"), "{failure}");
    let faults = failure.case.faults.as_ref().expect("a failure names them");
    assert!(!faults.contains(&Fault::Drift), "{failure}");
    assert!(!failure.trace.is_empty());
    // The line in the report repeats exactly this.
    let case: Case = failure.case.to_string().parse().expect("a case");
    let again = Simulation::new(case, forgetful, command).run_once().expect_err("it fails again");
    assert_eq!((again.kind(), again.events), (failure.kind(), failure.events));
    assert!(failure.repeats, "{failure}");
    assert!(failure.reason.contains("their snapshots differ from byte"), "{failure}");
}

/// A state machine that counts across runs, as one that reads a clock: no case repeats its failure.
#[test]
fn a_state_that_no_seed_decides_is_told() {
    static STARTS: AtomicU64 = AtomicU64::new(0);
    let machine = || {
        let start = (0, STARTS.fetch_add(1, Ordering::Relaxed));
        Registers { values: BTreeMap::from([(9, start)]), ..Registers::default() }
    };
    let failure = Simulation::new(0, machine, command).members(3).faults([]).run();
    let failure = failure.expect_err("members start with different states");
    assert!(!failure.repeats && failure.to_string().contains("\nnot repeatable: "), "{failure}");
}

/// Clients that count what each start of a member has applied, and take no more than a limit.
struct Counting {
    counts: BTreeMap<(u64, u64), u64>,
    limit: u64,
}

fn applied(member: &Running<'_, Registers>) -> u64 {
    member.machine.values.values().map(|(_, count)| count).sum()
}

impl Subscribers<Registers> for Counting {
    fn follow(&mut self, at: usize, members: &[Running<'_, Registers>]) -> Result<(), String> {
        let (member, applied) = (&members[at], applied(&members[at]));
        let before = self.counts.insert((member.id, member.start), applied).unwrap_or(0);
        assert!(before <= applied, "{} goes back from {before} to {applied}", member.id);
        if applied > self.limit { Err(format!("{applied} are too many")) } else { Ok(()) }
    }

    fn end(&mut self, members: &[Running<'_, Registers>]) -> Result<(), String> {
        let counts: Vec<u64> = members.iter().map(applied).collect();
        assert!(counts.len() > 1 && counts.iter().all(|count| *count == counts[0]), "{counts:?}");
        Err(format!("{} members end", counts.len()))
    }
}

#[test]
fn subscribers_follow_each_member_to_the_end_and_what_they_find_fails_the_run() {
    let reason = |limit| {
        let simulation = Simulation::new(3, Registers::default, command).members(3);
        let simulation = simulation.faults([Fault::Crash, Fault::Snapshots]);
        let counting = move |_| Counting { counts: BTreeMap::new(), limit };
        simulation.subscribers(counting).run_once().expect_err("they always complain").reason
    };
    assert_eq!(reason(20), "21 are too many");
    assert_eq!(reason(u64::MAX), "3 members end");
}

/// One or two partitions of three members are enough, and a report names no other disturbance. Where the leader's
/// writes came late, more of them may be needed: so one short report among several seeds counts.
#[test]
fn disturbances_that_do_not_matter_are_left_out() {
    let fails_in_term_3 = || Registers { panics_in_term: 3, ..Registers::default() };
    let simulation = |seed| {
        Simulation::new(seed, fails_in_term_3, command).members(3).faults([Fault::Partition])
    };
    let failures = (0..10).filter_map(|seed| simulation(seed).run_once().err().map(|f| (seed, f)));
    let mut reports = failures.take(4).map(|(seed, failure)| {
        assert!(
            failure.reason.contains("tests/sim/cluster.rs:"),
            "a panic is told with its place: {failure}"
        );
        simulation(seed).smallest(failure)
    });
    let shortest = reports.find(|report| report.disturbances.len() <= 2);
    let shortest = shortest.expect("a report of another leader with at most two partitions");
    assert!(shortest.reason.contains(" was applying 3/"), "{shortest}");
}

/// The leader stands still while others are elected and write; then it answers the reads that have waited.
#[test]
fn a_leader_that_stood_still_answers_nothing_stale() {
    let (mut pauses, mut leased) = (0, 0);
    for seed in 0..30 {
        let simulation = simulation(seed).members(3).faults([Fault::Pause]);
        let outcome = simulation.run().unwrap_or_else(|failure| panic!("{failure}"));
        pauses += outcome.pauses;
        leased += outcome.leased;
        if crate::is_short() && pauses > 30 && leased > 30 {
            break;
        }
    }
    assert!(pauses > 30 && leased > 30, "{pauses} pauses, {leased} reads by lease");
}

/// Members have their leadership confirmed, and decide something for that term, some of them long after: while they
/// stand still, or are cut off, others lead.
#[test]
fn what_a_leader_decides_counts_in_its_term_or_never() {
    let (mut confirmed, mut decided, mut overruled) = (0, 0, 0);
    let seeds = crate::seeds(30);
    for seed in 0..seeds {
        let faults = [Fault::LeaderWork, Fault::Pause, Fault::Partition, Fault::Transfer];
        let outcome = simulation(seed).members(3).faults(faults).run();
        let outcome = outcome.unwrap_or_else(|failure| panic!("{failure}"));
        confirmed += outcome.confirmed;
        decided += outcome.decided;
        overruled += outcome.overruled;
    }
    assert!(
        confirmed > decided && 30 * decided > 1_000 * seeds && 30 * overruled > 20 * seeds,
        "{confirmed} leaderships confirmed, {decided} decisions applied, {overruled} refused"
    );
}

/// Members of different versions side by side: some are upgraded, some are taken back, and some programs turn out to be
/// too old.
#[test]
fn levels_are_upgraded_while_members_run_different_versions() {
    let (mut upgrades, mut level_upgrades, mut too_old) = (0, 0, 0);
    let seeds = 30; // the number of level upgrades varies too much among fewer
    for seed in 0..seeds {
        let simulation = simulation(seed).members(3).faults([Fault::Levels, Fault::Members]);
        let outcome = simulation.run().unwrap_or_else(|failure| panic!("{failure}"));
        upgrades += outcome.upgrades;
        level_upgrades += outcome.level_upgrades;
        too_old += outcome.too_old;
    }
    assert!(
        upgrades > seeds && level_upgrades > seeds && too_old > seeds / 3,
        "{upgrades} upgrades, {level_upgrades} level upgrades, {too_old} programs too old"
    );
}

/// The sum of a count over eight runs with one kind of fault. It shows that runs really meet that fault. The short
/// form stops when the sum is above eight.
fn sum(fault: Fault, count: fn(&Outcome) -> u64) -> u64 {
    let run = |seed| simulation(seed).members(3).faults([fault]).run();
    let mut sum = 0;
    for seed in 0..8 {
        sum += count(&run(seed).unwrap_or_else(|failure| panic!("{failure}")));
        if crate::is_short() && sum > 8 {
            break;
        }
    }
    sum
}

#[test]
fn disks_hang_and_are_full() {
    let stalls = sum(Fault::StuckDisk, |run| run.stalls);
    let ended = sum(Fault::FullDisk, |run| run.ended);
    assert!(stalls > 8 && ended > 8, "{stalls} disks hung, {ended} members ended");
}

#[test]
fn members_whose_disks_lose_something_are_replaced() {
    for fault in [Fault::RottenDisk, Fault::LostDisk, Fault::OlderDisk] {
        let replaced = sum(fault, |run| run.replaced);
        assert!(replaced > 8, "{replaced} members were replaced after {fault}");
    }
}

/// Some of these clusters are bootstrapped above level 0, and have to admit the members that are added.
#[test]
fn members_without_levels_of_their_own_are_replaced() {
    let plain = || Registers { has_no_levels: true, ..Registers::default() };
    let mut replaced = 0;
    for seed in 0..16 {
        let simulation = Simulation::new(seed, plain, command).members(3);
        let outcome = simulation.faults([Fault::LostDisk]).run();
        replaced += outcome.unwrap_or_else(|failure| panic!("{failure}")).replaced;
        if crate::is_short() && replaced > 8 {
            break;
        }
    }
    assert!(replaced > 8, "{replaced} members were replaced");
}

#[test]
fn one_member_goes_on_alone_and_new_ones_join_it() {
    let rescues = sum(Fault::Rescue, |run| run.rescues);
    assert!(rescues > 8, "{rescues} rescues");
}
