//! The child process: a member with callers. It takes requests on its standard input, and reports on its output.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{process, thread};

use oarlock_service::{Call, Error, Node, Service};
use serde::{Deserialize, Serialize};

use crate::support::BOUND;

/// Makes a test a member. Its lines are: a number that no other child has, the version, the [`Begin`], the site, the
/// directory, and the URLs of all sites.
pub(super) const CHILD: &str = "OARLOCK_SERVICE_CHILD";
/// Separates a report from what the test harness prints.
pub(super) const REPORT: &str = "report: ";

/// Callers that have to get an answer to each command.
const PATIENT_CALLERS: usize = 3;
/// The timeout of one more caller. It is shorter than an election, so both kinds of errors occur.
const HASTE: Duration = Duration::from_millis(60);
/// An attempt that is given up during an election often takes effect afterwards, so only the session keeps its repeat
/// from counting. With the default, the node below outlasts the election, and next to nothing is repeated.
const ATTEMPT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Begin {
    Found,
    FoundAlone,
    Join,
}

/// Counts commands, answers with the count, and keeps their ids in order. One string is cheap to snapshot.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    count: usize,
    ids: String,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Count(String),
}

impl Service for Old {
    type Command = OldCommand;
    type Output = usize;
    fn apply(&mut self, OldCommand::Count(id): OldCommand) -> usize {
        self.ids.extend([&id, " "]);
        self.count += 1;
        self.count
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New {
    count: usize,
    ids: String,
    #[serde(default)]
    marks: usize,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Mark(String),
    Count(String),
}

impl Service for New {
    type Command = NewCommand;
    type Output = usize;
    const VERSION: u32 = 1;
    fn apply(&mut self, command: NewCommand) -> usize {
        self.marks += usize::from(matches!(command, NewCommand::Mark(_)));
        let (NewCommand::Mark(id) | NewCommand::Count(id)) = command;
        self.ids.extend([&id, " "]);
        self.count += 1;
        self.count
    }
    fn version(command: &NewCommand) -> u32 {
        u32::from(matches!(command, NewCommand::Mark(_)))
    }
}

/// What differs between the two programs.
struct Program<S: Service> {
    count: fn(String) -> S::Command,
    mark: Option<fn(String) -> S::Command>,
    /// The number of marks, and the ids.
    show: fn(&S) -> String,
}

/// Returns only in the parent.
pub(super) fn run_if_child() {
    let Ok(settings) = std::env::var(CHILD) else { return };
    let settings: Vec<_> = settings.lines().collect();
    let result = if settings[1] == "0" {
        let show = |old: &Old| format!("0 {}", old.ids);
        run(&settings, &Program { count: OldCommand::Count, mark: None, show })
    } else {
        let show = |new: &New| format!("{} {}", new.marks, new.ids);
        run(&settings, &Program { count: NewCommand::Count, mark: Some(NewCommand::Mark), show })
    };
    if let Err(error) = result {
        report(&format!("failed {error:?}"));
    }
    process::exit(1);
}

/// Serves until the parent closes the input, so no member outlives its test.
fn run<S: Service<Output = usize>>(settings: &[&str], program: &Program<S>) -> Result<(), Error> {
    let [child, _, begin, site, dir, urls @ ..] = settings else { panic!("{settings:?}") };
    let url = |site: &str| urls[site.parse::<usize>().expect("a site")];
    let setup = Node::<S>::at(dir, url(site))
        .config(|config| config.heartbeat_interval(Duration::from_millis(30)))
        .config(|config| config.snapshot_count(50).snapshot_catchup_entries(20))
        .config(|config| config.request_timeout(ATTEMPT))
        .raftnode(|node| node.founding_delay(Duration::ZERO).join_timeout(BOUND));
    report("starting");
    let start = match begin.parse::<u8>().expect("a number") {
        it if it == Begin::Found as u8 => setup.found(urls),
        it if it == Begin::FoundAlone as u8 => setup.found(&urls[..1]),
        _ => setup.join(&urls[..1]),
    };
    let node = start.wait()?.with_timeout(BOUND);
    report("started");
    let end = node.until_end();
    thread::spawn(|| end.wait().inspect_err(|error| report(&format!("failed {error:?}"))));

    let mut load = Some(Load::start(&node, child, program.count));
    for request in io::stdin().lines() {
        let request = request.expect("a line");
        let handle = node.handle();
        let reply = match request.split_once(' ').unwrap_or((&request, "")) {
            ("leads", _) => (handle.leader() == handle.id()).to_string(),
            ("voters", _) => handle.cluster().voters().count().to_string(),
            ("state", _) => node.read(program.show).wait()?,
            ("invite", site) => node.invite(url(site)).wait().map(|()| String::new())?,
            ("mark", _) => {
                let id = format!("{child}.mark");
                let call = Proposal::new(&node, id.clone(), program.mark.expect("version 1"));
                thread::spawn(|| call.finish(false));
                id
            }
            (request @ ("pause" | "stop"), _) => {
                if let Some(load) = load.take() {
                    load.finish();
                }
                if request == "stop" {
                    node.stop().wait()?;
                }
                String::new()
            }
            _ => panic!("an unknown request: {request}"),
        };
        report(&format!("reply {reply}"));
    }
    Ok(())
}

struct Load {
    is_over: Arc<AtomicBool>,
    callers: Vec<thread::JoinHandle<()>>,
}

impl Load {
    fn start<S: Service<Output = usize>>(
        node: &Node<S>,
        child: &str,
        command: fn(String) -> S::Command,
    ) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let start = |caller| {
            let is_patient = caller < PATIENT_CALLERS;
            let node = node.with_timeout(if is_patient { BOUND } else { HASTE });
            let (name, is_over) = (format!("{child}.{caller}"), Arc::clone(&is_over));
            thread::spawn(move || {
                for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    Proposal::new(&node, format!("{name}.{number}"), command).finish(!is_patient);
                }
            })
        };
        let callers = (0..=PATIENT_CALLERS).map(start).collect();
        Self { is_over, callers }
    }

    fn finish(self) {
        self.is_over.store(true, Ordering::Relaxed);
        for caller in self.callers {
            caller.join().expect("it does not panic");
        }
    }
}

/// A command that is reported before it is proposed, and again only after its result has come.
struct Proposal {
    id: String,
    began: Instant,
    call: Call<usize>,
}

impl Proposal {
    fn new<S: Service<Output = usize>>(
        node: &Node<S>,
        id: String,
        command: fn(String) -> S::Command,
    ) -> Self {
        report(&format!("proposed {id}"));
        Self { began: Instant::now(), call: node.propose(command(id.clone())), id }
    }

    fn finish(self, may_fail: bool) {
        let Self { id, began, call } = self;
        report(&match call.wait() {
            Ok(count) => format!("acknowledged {id} {count} {}", began.elapsed().as_millis()),
            Err(error) if !may_fail => format!("failed the command {id}: {error:?}"),
            Err(error) if error.is_definite() => format!("refused {id}"),
            Err(_) => return,
        });
    }
}

/// Writes one line. Without a parent, the process ends.
fn report(line: &str) {
    if io::stdout().write_all(format!("{REPORT}{line}\n").as_bytes()).is_err() {
        process::exit(1);
    }
}
