//! `kill -9` of one host process and of all, under writes and reads. With `OARLOCK_LONG`, there are 1,000 groups.

use std::collections::BTreeMap;
use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_host::HostBuilder;

use crate::history::{ListCall, check_history};
use crate::support::{Lists, Sites, config, log_options};

/// This variable makes the test run as a host process. It has the id, the directory and the three URLs, one per line.
const HOST: &str = "OARLOCK_TEST_HOST";
const TEST: &str = "kill::hosts_that_are_killed_lose_no_write_of_any_group";
/// The calls in progress.
const CALLERS: usize = 200;

fn groups() -> u64 {
    if env::var_os("OARLOCK_LONG").is_some() { 1000 } else { 50 }
}

/// Answers the lines `append CALL GROUP`, `read CALL GROUP` and `list CALL GROUP` with `= CALL` and the result,
/// `refused` or `unknown`. Ends with its input.
fn serve(settings: &str) {
    let settings: Vec<&str> = settings.lines().collect();
    let heartbeat = Duration::from_millis(groups() / 3).max(Duration::from_millis(50));
    let config = config()
        .heartbeat_interval(heartbeat)
        .request_timeout(40 * heartbeat)
        .snapshot_count(15)
        .snapshot_catchup_entries(3);

    let builder = HostBuilder::new(settings[0].parse().expect("an id"), settings[1])
        .hosts((1..).zip(settings[2..].iter().copied()));
    let host =
        builder.config(config).log(log_options()).start(Lists::default()).expect("it starts");
    for group in 1..=groups() {
        drop(host.create(group, 1..=3).expect("it is bootstrapped"));
    }

    let (sender, requests) = channel();
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });

    let (mut appends, mut reads) = (Vec::new(), Vec::new());
    let answer = |call: u64, text: &str| {
        writeln!(io::stdout(), "\n= {call} {text}").expect("the test listens");
    };

    loop {
        match requests
            .try_recv()
            .as_deref()
            .map(|line| line.split(' ').collect::<Vec<_>>())
            .as_deref()
        {
            Ok(&[what, call, group]) => {
                let (call, group): (u64, u64) =
                    (call.parse().expect("a call"), group.parse().expect("a group"));
                let node = host.group(group).expect("it runs");
                match what {
                    "append" => {
                        appends.push((call, node.propose([call.to_le_bytes(); 16].concat())));
                    }
                    _ => reads.push((call, group, what == "list", node.read_index())),
                }
                continue;
            }
            Err(TryRecvError::Empty) => thread::sleep(Duration::from_millis(2)),
            _ => return,
        }

        for (call, append) in appends.extract_if(.., |(_, it)| it.is_ready()) {
            match append.wait() {
                Ok(applied) => answer(call, &applied.output.to_string()),
                Err(error) => answer(call, if error.is_definite() { "refused" } else { "unknown" }),
            }
        }

        for (call, group, is_list, read) in reads.extract_if(.., |(.., it)| it.is_ready()) {
            let commands = host.machines().commands(group);
            match read.wait() {
                Ok(_) if is_list => {
                    answer(call, &commands.iter().map(|it| format!("{it} ")).collect::<String>());
                }
                Ok(_) => answer(call, &commands.len().to_string()),
                Err(_) => answer(call, "refused"),
            }
        }

        assert_eq!(host.wait_failure(Duration::ZERO).map(|it| it.to_string()), None);
    }
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// The number of a call, and the text of its result.
type Answer = (u64, String);

struct Run {
    sites: Sites,
    processes: BTreeMap<u32, Process>,
    answers: (Sender<Answer>, Receiver<Answer>),
    began: Instant,
    /// Each call with its group, by its number.
    calls: Vec<(u64, ListCall)>,
    /// The hosts of the calls in progress.
    waiting: BTreeMap<u64, u32>,
    random: fastrand::Rng,
}

impl Run {
    fn start(&mut self, host: u32) {
        let urls = self.sites.urls.iter().map(|(_, url)| format!("\n{url}")).collect::<String>();
        let mut command = Command::new(env::current_exe().expect("this program"));
        command
            .args(["--exact", TEST, "--nocapture"])
            .env(HOST, format!("{host}\n{}{urls}", self.sites.path(host).display()));
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
        let (lines, answers) =
            (BufReader::new(child.stdout.take().expect("piped")).lines(), self.answers.0.clone());
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let Some((call, text)) =
                    line.strip_prefix("= ").and_then(|it| it.split_once(' '))
                {
                    let _ = answers.send((call.parse().expect("a call"), text.to_owned()));
                }
            }
        });
        self.processes.insert(host, Process(child));
    }

    fn kill(&mut self, host: u32) {
        let mut process = self.processes.remove(&host).expect("it runs");
        assert!(
            process.0.try_wait().is_ok_and(|end| end.is_none()),
            "host {host} has ended by itself"
        );
        self.waiting.retain(|_, at| *at != host);
    }

    fn call(&mut self, what: &str, group: u64, host: u32) -> u64 {
        let client = self.calls.len() as u64;
        let operation = (what == "append").then_some(client);
        self.calls.push((
            group,
            ListCall { client, operation, called: self.began.elapsed(), answered: None },
        ));
        let input =
            self.processes.get_mut(&host).and_then(|it| it.0.stdin.as_mut()).expect("it runs");
        input.write_all(format!("{what} {client} {group}\n").as_bytes()).expect("the host reads");
        self.waiting.insert(client, host);
        client
    }

    fn answer(&mut self) -> (u64, String) {
        let (call, text) =
            self.answers.1.recv_timeout(Duration::from_mins(2)).expect("the hosts answer");
        self.waiting.remove(&call);
        (call, text)
    }

    /// Sends calls until every group has acknowledged `writes` more writes. Returns with calls still in flight.
    fn load(&mut self, writes: u32) {
        let mut missing: BTreeMap<u64, u32> = (1..=groups()).map(|group| (group, writes)).collect();
        let (first, deadline) = (self.calls.len() as u64, Instant::now() + Duration::from_mins(5));
        while !missing.is_empty() {
            assert!(Instant::now() < deadline, "these groups take no writes: {missing:?}");
            while self.waiting.len() < CALLERS {
                let group = self.random.u64(1..=groups());
                let slow = missing.range(group..).next().filter(|_| self.random.bool());
                let (group, host) =
                    (slow.map_or(group, |it| *it.0), self.random.choice(self.processes.keys()));
                let (host, is_append) = (*host.expect("one runs"), self.random.u8(..4) > 0);
                self.call(if is_append { "append" } else { "read" }, group, host);
            }
            let (number, text) = self.answer();
            let (group, call) = &mut self.calls[number as usize];
            call.answered = text.parse().ok().map(|len| (self.began.elapsed(), len));
            call.operation.take_if(|_| text == "refused"); // a refused write counts as an unanswered read
            if call.answered.is_some() && call.operation.is_some() && number >= first {
                missing.entry(*group).and_modify(|left| *left -= 1);
                missing.retain(|_, left| *left > 0);
            }
        }
    }

    fn list(&mut self, host: u32) -> BTreeMap<u64, Vec<u64>> {
        let mut lists = BTreeMap::new();
        let asked: Vec<u64> = (1..=groups()).map(|group| self.call("list", group, host)).collect();
        while !self.waiting.is_empty() {
            let (number, text) = self.answer();
            let group = self.calls[number as usize].0;
            if number >= asked[0] && text == "refused" {
                self.call("list", group, host);
            } else if number >= asked[0] {
                lists.insert(
                    group,
                    text.split_whitespace().map(|it| it.parse().expect("a command")).collect(),
                );
            }
        }
        lists
    }
}

#[test]
fn hosts_that_are_killed_lose_no_write_of_any_group() {
    if let Ok(settings) = env::var(HOST) {
        return serve(&settings);
    }

    let (processes, calls, waiting) = Default::default();
    let (sites, began, random) = (Sites::new(3), Instant::now(), fastrand::Rng::with_seed(1));
    let mut run = Run { sites, processes, answers: channel(), began, calls, waiting, random };
    for host in 1..=3 {
        run.start(host);
    }

    run.load(3);
    for victims in [&[1][..], &[1, 2, 3], &[2], &[1, 2, 3]] {
        for host in victims.iter() {
            run.kill(*host);
        }
        if victims.len() == 1 {
            run.load(10);
        }
        for host in victims.iter() {
            run.start(*host);
        }
        run.load(3);
    }

    run.list(1); // waits for the calls in flight
    let lists = run.list(2);
    assert_eq!(lists.len() as u64, groups());
    assert!(run.list(1) == lists && run.list(3) == lists, "the hosts differ");

    let mut histories = BTreeMap::<u64, Vec<ListCall>>::new();
    for (group, call) in run.calls {
        histories.entry(group).or_default().push(call);
    }
    for (group, history) in histories {
        check_history(history, &lists[&group], began.elapsed())
            .unwrap_or_else(|error| panic!("group {group}: {error}"));
    }
}
