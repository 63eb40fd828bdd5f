//! The parent's side: starts and kills three members, and collects their reports.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Instant;

use oarlock_service::Rng;

use super::ALL;
use super::ledger::{self, Fate, Ledger};
use super::member::{Begin, CHILD, REPORT};
use crate::support::{BOUND, Sites, wait_for};

/// More than lie between two snapshots, so a member that was down needs one.
const PROGRESS: usize = 60;

/// A site and one of its lines, or `None` after the last.
type Report = (usize, Option<String>);

/// The latest process of a site.
#[derive(Default)]
struct Member {
    process: Option<Child>,
    is_starting: bool,
    has_started: bool,
    is_killed: bool,
    is_silent: bool,
    acknowledged: usize,
    reply: Option<String>,
    /// `Some` if a failure is expected, with its text once it has come.
    failure: Option<String>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = (process.kill(), process.wait()); // it may have ended before
        }
    }
}

#[derive(Debug, Default)]
struct Totals {
    kills: usize,
    acknowledged: usize,
    refused: usize,
    proposed: usize,
    /// The longest time until an old command was answered, including those of members that had just started.
    longest_pause_ms: u64,
}

pub(super) struct Cluster {
    members: [Member; 3],
    sites: Sites,
    pub(super) rng: Rng,
    reports: (Sender<Report>, Receiver<Report>),
    children: usize,
    ledger: Ledger,
    totals: Totals,
}

#[expect(clippy::print_stdout, reason = "the harness shows it after a failure")]
impl Cluster {
    pub(super) fn new() -> Self {
        let rng = Rng::new();
        println!("seed {}", rng.get_seed());
        Self {
            members: Default::default(),
            sites: Sites::new(3),
            rng,
            reports: mpsc::channel(),
            children: 0,
            ledger: Ledger::new(),
            totals: Totals::default(),
        }
    }

    pub(super) fn summarize(&self, rounds: usize) {
        let Totals { kills, acknowledged, refused, proposed, longest_pause_ms } = self.totals;
        let unknown = proposed - acknowledged - refused;
        println!(
            "{rounds} rounds, {kills} kills: {acknowledged} acknowledged, {refused} refused, {unknown} unknown; \
             the longest pause was {longest_pause_ms} ms"
        );
    }

    /// Ends all members, and forgets their data and commands.
    pub(super) fn wipe(&mut self) {
        let used: Vec<_> =
            ALL.into_iter().filter(|&it| self.members[it].process.is_some()).collect();
        self.kill(&used);
        for &site in &used {
            self.sites.wipe(site);
        }
        self.ledger.clear();
    }

    /// Starts three founders, and waits until all serve.
    pub(super) fn start_all(&mut self, version: u32) {
        for site in ALL {
            self.start(site, version, Begin::Found);
        }
        self.progress(&ALL);
    }

    /// Runs the current test again as a member, and returns when that is about to open its directory.
    pub(super) fn start(&mut self, site: usize, version: u32, begin: Begin) {
        self.children += 1;
        let (dir, urls) = (self.sites.dir(site), self.sites.urls.join("\n"));
        let (child, begin, dir) = (self.children, begin as u8, dir.display());
        let test = thread::current().name().expect("the harness names it as the test").to_owned();
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(["--exact", &test, "--nocapture"]);
        command.env(CHILD, format!("{child}\n{version}\n{begin}\n{site}\n{dir}\n{urls}"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        self.members[site] = Member::default();
        let process = self.members[site].process.insert(command.spawn().expect("it runs"));
        let mut output = BufReader::new(process.stdout.take().expect("it is piped"));
        let reports = self.reports.0.clone();
        thread::spawn(move || {
            let mut line = String::new();
            // A kill can cut off the last line.
            while output.read_line(&mut line).is_ok() && line.pop() == Some('\n') {
                if let Some((_, report)) = line.split_once(REPORT) {
                    reports.send((site, Some(report.to_owned())))?;
                }
                line.clear();
            }
            reports.send((site, None))
        });
        self.until("a start", |cluster| cluster.members[site].is_starting);
    }

    /// Starts a member that must not run, and returns its error.
    pub(super) fn refusal(&mut self, site: usize, version: u32) -> String {
        self.start(site, version, Begin::Found);
        self.members[site].failure = Some(String::new());
        self.until("a refusal", |it| it.members[site].failure != Some(String::new()));
        self.kill(&[site]);
        self.members[site].failure.take().unwrap_or_default()
    }

    /// Sends SIGKILL to all of them, and then takes their last reports.
    pub(super) fn kill(&mut self, sites: &[usize]) {
        for &site in sites {
            let member = &mut self.members[site];
            member.is_killed = true;
            member.process.as_mut().expect("it was started").kill().expect("it is a child");
            self.totals.kills += 1;
        }
        for &site in sites {
            self.members[site].process.as_mut().expect("it was started").wait().expect("it ends");
            self.until("the last report", |cluster| cluster.members[site].is_silent);
        }
    }

    /// Whether the latest process of the site got a `Node`.
    pub(super) fn has_started(&self, site: usize) -> bool {
        self.members[site].has_started
    }

    pub(super) fn ask(&mut self, site: usize, request: &str) -> String {
        let input = self.members[site].process.as_mut().and_then(|it| it.stdin.as_mut());
        // A member that has ended explains that in its reports.
        let _ = writeln!(input.expect("it was started"), "{request}");
        self.until(request, |cluster| cluster.members[site].reply.is_some());
        self.members[site].reply.take().unwrap_or_default()
    }

    pub(super) fn leader(&mut self) -> usize {
        wait_for("a leader", || ALL.into_iter().find(|&site| self.ask(site, "leads") == "true"))
    }

    /// Waits until the callers of each of these members have got more answers.
    pub(super) fn progress(&mut self, sites: &[usize]) {
        while let Ok(report) = self.reports.1.try_recv() {
            self.take(report);
        }
        let goals = ALL.map(|site| self.members[site].acknowledged + PROGRESS);
        self.until(&format!("answers on {sites:?}"), |cluster| {
            sites.iter().all(|&site| cluster.members[site].acknowledged >= goals[site])
        });
    }

    pub(super) fn fate(&self, id: &str) -> Fate {
        self.ledger[id]
    }

    pub(super) fn until_acknowledged(&mut self, id: &str) {
        self.until(id, |cluster| matches!(cluster.fate(id), Fate::Acknowledged(_)));
    }

    /// Ends the load, and checks that all members vote and have the same state, which agrees with all answers. Returns
    /// the number of new commands in it.
    pub(super) fn check(&mut self) -> usize {
        for site in ALL {
            wait_for("three voters", || (self.ask(site, "voters") == "3").then_some(()));
            self.ask(site, "pause");
        }
        // A command with an unknown outcome can still take effect between two reads.
        let state = wait_for("equal states", || {
            let states = ALL.map(|site| self.ask(site, "state"));
            for state in &states {
                let (_, applied) = state.split_once(' ').expect("marks and ids");
                assert_eq!(ledger::check(&self.ledger, applied), Ok(()), "V1");
            }
            let [a, b, c] = states;
            (a == b && b == c).then_some(a)
        });
        state.split(' ').next().and_then(|marks| marks.parse().ok()).expect("a number")
    }

    fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + BOUND;
        while !is_done(self) {
            let left = deadline.checked_duration_since(Instant::now());
            let report = left.and_then(|left| self.reports.1.recv_timeout(left).ok());
            self.take(report.unwrap_or_else(|| panic!("waited in vain for {what}")));
        }
    }

    fn take(&mut self, (site, line): Report) {
        let (member, totals) = (&mut self.members[site], &mut self.totals);
        let Some(line) = line else {
            member.is_silent = true;
            return assert!(
                member.is_killed || member.failure.is_some(),
                "member {site} has ended"
            );
        };

        let (kind, rest) = line.split_once(' ').unwrap_or((&line, ""));
        match kind {
            "starting" => member.is_starting = true,
            "started" => member.has_started = true,
            "reply" => member.reply = Some(rest.to_owned()),
            "failed" if member.failure.is_some() => member.failure = Some(rest.to_owned()),
            "proposed" => {
                totals.proposed += 1;
                assert_eq!(self.ledger.insert(rest.to_owned(), Fate::Unknown), None, "{rest}");
            }
            "refused" => {
                totals.refused += 1;
                self.ledger.insert(rest.to_owned(), Fate::Refused);
            }
            "acknowledged" => {
                let [id, answer, ms] = rest.split(' ').collect::<Vec<_>>()[..] else {
                    panic!("member {site}: {line}")
                };
                let fate = Fate::Acknowledged(answer.parse().expect("a count"));
                self.ledger.insert(id.to_owned(), fate);
                member.acknowledged += 1;
                totals.acknowledged += 1;
                if !id.ends_with("mark") {
                    totals.longest_pause_ms =
                        totals.longest_pause_ms.max(ms.parse().expect("a time"));
                }
            }
            _ => panic!("member {site}: {line}"),
        }
    }
}
