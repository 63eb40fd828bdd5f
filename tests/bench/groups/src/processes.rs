//! Three hosts as processes. Each is told its next step in a line, and answers with a line.

use std::{
    fs,
    io::{self, BufRead, BufReader, Write},
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    time::{Duration, Instant},
};

use oarlock_bench_harness::{Result, machine, work::Setting};

use crate::{callers::HOSTS, hosts::urls};

/// The run ends before the hosts together take more bytes of memory.
const MAX_MEMORY: u64 = 16_000_000_000;
/// How long a step may take, such as the creation of 100,000 groups.
const STEP_TIMEOUT: Duration = Duration::from_mins(10);

/// What a process holds.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) threads: usize,
    pub(crate) files: usize,
    /// Bytes of anonymous memory.
    pub(crate) memory: u64,
}

impl Usage {
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            threads: self.threads.max(other.threads),
            files: self.files.max(other.files),
            memory: self.memory.max(other.memory),
        }
    }
}

/// A host's process, which is killed when this is dropped.
pub(crate) struct Process {
    pub(crate) host: u64,
    child: Child,
    /// Its lines, each with the time of its arrival.
    answers: Receiver<(Instant, String)>,
    /// The most that was seen while an answer was awaited.
    pub(crate) peak: Usage,
}

impl Process {
    pub(crate) fn usage(&self) -> Result<Usage> {
        let id = self.child.id();
        let count = |what| fs::read_dir(format!("/proc/{id}/{what}")).map(Iterator::count);
        let memory = machine::anonymous_of(id).map_err(|_| self.ended())?;
        Ok(Usage { threads: count("task")?, files: count("fd")?, memory })
    }

    /// In nanoseconds.
    pub(crate) fn processor_time(&self) -> Result<f64> {
        machine::processor_time(self.child.id())
    }

    pub(crate) fn tell(&mut self, step: &str) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_mut().ok_or("no pipe")?, "{step}")?)
    }

    fn ended(&self) -> String {
        format!("host {} has ended", self.host)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait()); // it may have ended
    }
}

pub(crate) struct Processes<'a> {
    setting: &'a Setting<'a>,
    /// The first word of each host's `--child`.
    kind: &'static str,
    urls: String,
    /// In the order of their starts.
    pub(crate) running: Vec<Process>,
}

impl<'a> Processes<'a> {
    pub(crate) fn start(setting: &'a Setting<'a>, kind: &'static str) -> Result<Self> {
        let mut hosts = Self { setting, kind, urls: urls()?.join(" "), running: Vec::new() };
        HOSTS.into_iter().try_for_each(|host| hosts.spawn(host))?;
        Ok(hosts)
    }

    pub(crate) fn spawn(&mut self, host: u64) -> Result<()> {
        let Setting { args, dir } = self.setting;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--child", &format!("{} {host} {}", self.kind, self.urls)]);
        command.args(["--seconds", &args.budget(0).time.as_secs().to_string(), "--dir"]).arg(dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (output, (sender, answers)) = (child.stdout.take().ok_or("no pipe")?, channel());
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(io::Result::ok);
            lines.try_for_each(|line| sender.send((Instant::now(), line)))
        });
        self.running.push(Process { host, child, answers, peak: Usage::default() });
        Ok(())
    }

    /// Waits for the next line of the process `at`, and looks at all processes every 10 ms meanwhile.
    pub(crate) fn answer(&mut self, at: usize) -> Result<(Instant, String)> {
        let begun = Instant::now();
        while begun.elapsed() < STEP_TIMEOUT {
            match self.running[at].answers.recv_timeout(Duration::from_millis(10)) {
                Ok(answer) => return Ok(answer),
                Err(RecvTimeoutError::Timeout) => self.watch()?,
                Err(RecvTimeoutError::Disconnected) => return Err(self.running[at].ended().into()),
            }
        }
        Err(format!("no answer of host {} within {STEP_TIMEOUT:?}", self.running[at].host).into())
    }

    /// The next line of each process, and the time of the last one.
    pub(crate) fn answers(&mut self) -> Result<(Instant, Vec<String>)> {
        let answers = (0..self.running.len()).map(|at| self.answer(at));
        let (times, lines): (Vec<_>, _) = answers.collect::<Result<_>>()?;
        Ok((times.into_iter().max().ok_or("no host runs")?, lines))
    }

    /// Lets all processes do a step at once, and returns their [answers](Self::answers).
    pub(crate) fn step(&mut self, step: &str) -> Result<(Instant, Vec<String>)> {
        self.running.iter_mut().try_for_each(|process| process.tell(step))?;
        self.answers()
    }

    fn watch(&mut self) -> Result<()> {
        let mut memory = 0;
        for process in &mut self.running {
            let usage = process.usage()?;
            (process.peak, memory) = (process.peak.max(usage), memory + usage.memory);
        }
        // They grow by far less than a twentieth between two looks.
        if memory > MAX_MEMORY / 20 * 19 {
            let most = MAX_MEMORY as f64 / 1e9;
            return Err(format!(
                "stopped before the hosts take {most} GB; --quick has fewer groups"
            )
            .into());
        }
        Ok(())
    }
}

/// In a host's process: its id and the URLs of all hosts, from the rest of its `--child`.
pub(crate) fn identity(task: &str) -> Result<(u64, Vec<String>)> {
    let mut words = task.split_whitespace();
    Ok((words.next().ok_or("not a host's task")?.parse()?, words.map(str::to_owned).collect()))
}
